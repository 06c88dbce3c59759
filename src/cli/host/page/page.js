// Draws the state of the agent. Names come from graphs and other hosts, so they only ever become text nodes.
"use strict";

const POLL_MS = 1000, LISTED_MAX = 300, DRAWN_MAX = 120;
const BOX = { width: 220, height: 40, stepX: 270, stepY: 52, characters: 28 };
// The worst state comes first.
const TONES = new Map(Object.entries({
  failed: "bad", held: "bad", "held back": "bad", contested: "bad", down: "bad", retrying: "warn", busy: "warn",
  waiting: "warn", paused: "calm", "would change": "calm", changed: "good", clean: "good", up: "good",
}));
const RANKS = [...TONES.keys()];
const byId = id => document.getElementById(id);
const tone = word => TONES.get(word) ?? "warn";
// The name of a state for people, from its word in JSON.
const named = word => word === "held back" ? "blocked" : word;
let state = null;

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}
const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

// Equal contents stay, and with them the focus and the selected text.
function show(id, nodes) {
  const present = byId(id), next = fill(present.cloneNode(), {}, nodes);
  if (!next.isEqualNode(present)) present.replaceChildren(...next.childNodes);
}

function row(name, word, ...details) {
  const lines = details.filter(Boolean).map(text => html("small", {}, text));
  return html("li", { class: tone(word) }, html("b", {}, named(word)), name, ...lines);
}

function showList(id, items, toRow, emptyText) {
  const rows = items.slice(0, LISTED_MAX).map(toRow);
  if (items.length > LISTED_MAX) rows.push(row(`${items.length - LISTED_MAX} more: search to find them`, ""));
  show(id, rows.length ? rows : [row(emptyText, "")]);
}

function searchesFor(text, node) {
  node.addEventListener("click", () => {
    byId("search").value = byId("search").value === text ? "" : text;
    render();
  });
  return node;
}

// Each resource gets the column after its last predecessor. Those without edges fill the rows below.
function layOut(resources, edges) {
  const places = new Map(resources.map(({ resource }) => [resource, { column: 0, row: 0 }]));
  for (let round = 0; round < resources.length; round++) {
    for (const [from, to] of edges) places.get(to).column = Math.max(places.get(to).column, places.get(from).column + 1);
  }
  const connected = new Set(edges.flatMap(([from, to]) => [from, to])), heights = [0];
  for (const name of connected) {
    const place = places.get(name);
    place.row = heights[place.column] ?? 0;
    heights[place.column] = place.row + 1;
  }
  const top = Math.max(...heights), columns = Math.max(1, Math.floor(byId("graph").clientWidth / BOX.stepX));
  [...places.keys()].filter(name => !connected.has(name)).sort().forEach((name, number) => {
    places.set(name, { column: number % columns, row: top + Math.floor(number / columns) });
  });
  return name => ({ x: 2 + places.get(name).column * BOX.stepX, y: 2 + places.get(name).row * BOX.stepY });
}

function showGraph(found) {
  const names = new Set(found.map(({ resource }) => resource));
  const near = new Set(state.edges.filter(([from, to]) => names.has(from) || names.has(to)).flat());
  const neighbours = state.resources.filter(({ resource }) => near.has(resource) && !names.has(resource));
  const drawn = found.concat(neighbours).slice(0, DRAWN_MAX), isDrawn = new Set(drawn.map(({ resource }) => resource));
  const edges = state.edges.filter(([from, to]) => isDrawn.has(from) && isDrawn.has(to));
  const place = layOut(drawn, edges), size = { width: 0, height: 0 };
  const lines = edges.map(([from, to, notifies]) => {
    const x = place(from).x + BOX.width, y = place(from).y + BOX.height / 2;
    const endX = place(to).x, endY = place(to).y + BOX.height / 2;
    const d = `M${x} ${y}H${endX - 50}C${endX - 25} ${y} ${endX - 25} ${endY} ${endX} ${endY}`;
    return svg("path", { d, class: notifies ? "notify" : "" });
  });
  const boxes = drawn.map(({ resource, standing }) => {
    const { x, y } = place(resource);
    size.width = Math.max(size.width, x + BOX.width + 2);
    size.height = Math.max(size.height, y + BOX.height + 2);
    const label = resource.length > BOX.characters ? `${resource.slice(0, 9)}…${resource.slice(10 - BOX.characters)}` : resource;
    return searchesFor(resource, svg("g", { class: tone(standing), transform: `translate(${x} ${y})` },
      svg("title", {}, resource), svg("rect", { width: BOX.width, height: BOX.height, rx: 6 }),
      svg("text", { x: 8, y: 17 }, label), svg("text", { x: 8, y: 32 }, named(standing))));
  });
  show("graph", [svg("svg", { ...size, role: "img", "aria-label": "The order of the resources" }, ...lines, ...boxes)]);
  show("legend", [`${drawn.length} of ${state.resources.length} resources. Left runs first; a dashed line refreshes.`]);
}

function showHeader() {
  const notice = (kind, text) => html("p", { class: `notice ${kind}` }, text);
  const refusals = [
    state.checks_only && `Checking only: ${state.checks_only}`,
    state.graph.error,
    state.mesh?.stage === "member" && !state.mesh.quorum && "The mesh has no quorum.",
  ];
  document.title = `${state.hostname} · mgmt`;
  show("host", [state.hostname]);
  show("summary", [`mgmt ${state.version} · ${state.graph.file} · ${state.converged ? "idle" : "working"}`]);
  show("counts", RANKS.filter(word => state.counts[word])
    .map(word => searchesFor(named(word), html("button", { class: tone(word) }, `${state.counts[word]} ${named(word)}`))));
  show("notices", [
    ...refusals.filter(Boolean).map(text => notice("bad", text)),
    ...state.warnings.map(text => notice("warn", text)),
    ...(state.notes ?? []).map(text => notice("calm", text)),
    ...state.pauses.map(pause => notice("calm", `${pause.target}: ${pause.text}`)),
  ]);
}

function render() {
  if (!state) return;
  const query = byId("search").value.trim().toLowerCase();
  const matches = (...texts) => texts.some(text => text?.toLowerCase().includes(query));
  const empty = text => (query ? "Nothing matches." : text);
  const found = state.resources.filter(one => matches(one.resource, named(one.standing), one.fault, one.at))
    .sort((one, other) => RANKS.indexOf(one.standing) - RANKS.indexOf(other.standing));
  showHeader();
  showGraph(found);
  showList("resources", found, one => {
    const waits = one.awaits ?? one.waits_for.join(", ");
    return row(one.resource, one.standing, one.fault ?? one.drift, waits && `waits for ${waits}`, one.at);
  }, empty("The graph has no resources."));
  showList("mesh", state.peers.filter(peer => matches(peer.host, peer.role, peer.state)), peer => {
    const problems = (peer.resources ?? []).map(one => `${named(one.standing)}: ${one.resource}`);
    const still = ["paused", "would change"].filter(word => peer.counts?.[word])
      .map(word => `${peer.counts[word]} of ${peer.graph?.vertices} ${word}`);
    return row(peer.host, peer.state, peer.leads ? "master, leads" : peer.role, peer.why, peer.graph?.error, ...still, ...problems);
  }, empty("This host is in no mesh."));
  showList("events", state.events.filter(([, text]) => matches(text)).reverse(),
    ([time, text]) => row(text, "", new Date(time).toLocaleString()), empty("None since the agent started."));
}

async function poll() {
  const start = performance.now();
  try {
    if (!document.hidden || !state) {
      const answer = await fetch("state");
      if (!answer.ok) throw new Error(await answer.text());
      state = await answer.json();
      render();
      byId("offline").hidden = true;
    }
  } catch (error) {
    show("offline", [`Not live: ${error.message}`]);
    byId("offline").hidden = false;
  }
  // A large graph must not keep the agent busy.
  setTimeout(poll, POLL_MS + Math.min(10 * (performance.now() - start), 5000));
}

byId("search").addEventListener("input", render);
addEventListener("resize", render);
poll();
