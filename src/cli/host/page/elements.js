// Makes and updates the elements of the page. Names come from graphs and other hosts, so they only ever become text
// nodes, or encoded parts of the fragment of a link.
"use strict";

// The states of hosts, of resources and of hosts in a deploy. The worst comes first.
const TONES = new Map(Object.entries({
  "no answer": "bad", refused: "bad", failed: "bad", held: "bad", contested: "bad", retrying: "bad", "went back": "bad",
  "going back": "bad", "held back": "warn", waiting: "warn", warning: "warn", paused: "calm", "would change": "calm",
  changing: "calm", "on trial": "calm", busy: "idle", working: "idle", changed: "good", clean: "good", ok: "good",
  good: "good", "not begun": "idle",
}));
const RANKS = [...TONES.keys()];
const NAMES_SHOWN = 8;

const byId = id => document.getElementById(id);
const tone = word => TONES.get(word) ?? "warn";
const rank = word => RANKS.indexOf(word);
// The name of a state for people, from its word in JSON.
const LABELS = new Map(Object.entries({
  "held back": "blocked", clean: "ok", good: "healthy", "on trial": "verifying", changing: "applying",
  "going back": "rolling back", "went back": "rolled back", "not begun": "not started",
}));
const named = word => LABELS.get(word) ?? word;
const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
const compareNames = new Intl.Collator("en", { numeric: true }).compare;

// Attributes and children that are null, undefined or false are left out.
function fill(node, attributes, children) {
  const isPresent = value => value != null && value !== false;
  for (const [name, value] of Object.entries(attributes)) if (isPresent(value)) node.setAttribute(name, value);
  node.append(...children.flat(Infinity).filter(child => isPresent(child) && child !== ""));
  return node;
}
const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

// Changes the children of `present` into those of `next`. Elements that stay keep the focus, the selected text, the
// position of their scroll bars, and whether they are open. `data-key` identifies an element among its siblings.
// An element of `next` with the property `isUnchanged` stands for the present one.
function patch(present, next) {
  const keyed = parent => {
    const seen = new Map();
    return new Map([...parent.childNodes].map(node => {
      const name = `${node.nodeName} ${node.dataset?.key ?? node.id}`;
      seen.set(name, (seen.get(name) ?? 0) + 1);
      return [`${seen.get(name)} ${name}`, node];
    }));
  };
  const before = keyed(present), after = keyed(next);
  for (const [key, node] of before) if (!after.has(key)) node.remove();
  let place = present.firstChild;
  for (const [key, wanted] of after) {
    const node = before.get(key) ?? wanted;
    if (node !== wanted && !wanted.isUnchanged && !node.isEqualNode(wanted)) update(node, wanted);
    if (node === place) place = place.nextSibling;
    else present.insertBefore(node, place);
  }
}

function update(node, wanted) {
  if (node.nodeType === Node.TEXT_NODE) return void (node.data = wanted.data);
  for (const name of node.getAttributeNames()) if (name !== "open" && !wanted.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  node.source = wanted.source;
  patch(node, wanted);
}

function show(id, ...children) {
  const focused = document.activeElement;
  patch(byId(id), html("div", {}, children));
  // An element that has moved has lost the focus.
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

// The fragment of the address has all choices of the reader: host, find, state, sort and open.
const choices = () => new URLSearchParams(location.hash.slice(1));

function linkTo(changes, base = choices()) {
  for (const [name, value] of Object.entries(changes)) {
    base.delete(name);
    for (const one of [value].flat()) if (one) base.append(name, one);
  }
  return `#${base}`;
}
const hostLink = (host, find) => html("a", { href: linkTo({ host, find }, new URLSearchParams()), "data-key": host }, host);

function matches(...texts) {
  const query = byId("search").value.trim().toLowerCase();
  return !query || texts.some(text => text?.toLowerCase().includes(query));
}

// The one form of all times, in the zone of the logs and of `mgmt events`.
function time(text) {
  if (!/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d/.test(text ?? "")) return null;
  return html("time", {}, `${text.slice(0, 10)} ${text.slice(11, 19)} UTC`);
}

const badge = word => html("span", { class: `state ${tone(word)}` }, named(word));
const notice = (kind, ...text) => html("p", { class: `notice ${kind}` }, text);
const section = (id, title, ...children) => html("section", { id, "aria-label": title }, html("h2", {}, title), children);
const remark = (...text) => html("p", {}, html("small", {}, text));

// A line with a state, its text, and where and since when.
function entry(key, word, body, { at, since, until }) {
  const place = [since && ["since ", time(since)], until && ["until ", time(until)], at];
  return html("li", { "data-key": key }, badge(word), html("div", {}, body),
    html("div", { class: "place" }, place.filter(Boolean).map(text => html("small", {}, text))));
}

// Links to the first hosts. The others are folded, so that the keyboard gets past them.
function hostNames(hosts) {
  const links = hosts.toSorted(([one], [other]) => compareNames(one, other)).map(([host, find]) => [hostLink(host, find), " "]);
  const rest = links.length > NAMES_SHOWN + 1 ? links.splice(NAMES_SHOWN) : [];
  const more = rest.length > 0 && html("details", {}, html("summary", {}, `and ${rest.length} more `), rest);
  return html("span", { class: "names" }, links, more);
}

// The counts by state. Each is a link that shows only its state.
function totals(noun, counts) {
  const chosen = choices().get("state"), all = counts.reduce((sum, [, count]) => sum + count, 0);
  const total = (word, count, label) => html("a", {
    href: linkTo({ state: word === chosen ? null : word, find: null }), class: word ? tone(word) : "idle", "data-key": label,
    "aria-current": word !== null && word === chosen && "true",
  }, html("b", {}, count), " ", label);
  return html("nav", { id: "totals", class: "totals", "aria-label": "Totals" }, total(null, all, all === 1 ? noun : `${noun}s`),
    counts.toSorted(([one], [other]) => rank(one) - rank(other)).map(([word, count]) => total(word, count, named(word))));
}
const hasChosenState = word => [null, word].includes(choices().get("state"));
const nothing = text => remark(byId("search").value || choices().has("state") ? "Nothing matches." : text);
