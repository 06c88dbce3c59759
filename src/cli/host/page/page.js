// Asks for the fleet and for the open host, and shows the view that the address names.

const POLL_MS = 1000, BACKOFF_MS_MAX = 4000;
// Longer than the agent waits for any host, so that this limit means that the agent or the connection hangs.
const ANSWER_MS_MAX = 12000;
let fleet = null, answeredAt = null;
// The open host: its name, and its answer once there is one.
let visit = { host: null };

function render() {
  if (!fleet) return;
  if (visit.host) showHost(visit.host, fleet, visit.answer);
  else showFleet(fleet);
}

async function ask(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(ANSWER_MS_MAX) });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

// Calls `refresh` while `isWanted` holds. A hidden tab asks nothing, and slow answers are asked for less often.
async function poll(refresh, isWanted) {
  for (let isFirst = true; isWanted(); isFirst = false) {
    const start = performance.now();
    if (isFirst || !document.hidden) await refresh().catch(reportError);
    await new Promise(resume => setTimeout(resume, POLL_MS + Math.min(2 * (performance.now() - start), BACKOFF_MS_MAX)));
  }
}

async function refreshFleet() {
  try {
    fleet = await ask("state");
    render();
    answeredAt = new Date().toISOString();
    byId("offline").hidden = true;
  } catch (error) {
    show("offline", "Not live", answeredAt && [" since ", time(answeredAt)], `: ${error.message}`);
    byId("offline").hidden = false;
    document.title = "Not live · mgmt";
  }
}

async function refreshHost(own) {
  own.answer = await ask(`hosts/${encodeURIComponent(own.host)}`).then(details => ({ details }), error => ({ error: error.message }));
  if (own === visit) render();
}

function followAddress() {
  const host = choices().get("host"), isElsewhere = host !== visit.host;
  byId("search").value = choices().get("find") ?? "";
  if (isElsewhere) {
    const own = visit = { host };
    if (host) poll(() => refreshHost(own), () => own === visit);
  }
  const wasInGraph = document.activeElement?.closest("#graph");
  render();
  if (isElsewhere) scrollTo(0, 0);
  // The link that was followed may be gone. The keyboard then continues from a place nearby.
  if (isElsewhere && fleet) byId("title").focus();
  else if (wasInGraph && document.activeElement === document.body) byId("graph")?.querySelector("a")?.focus();
}

function search(text) {
  byId("search").value = text;
  history.replaceState(null, "", linkTo({ find: text }));
  render();
}

byId("search").addEventListener("input", event => search(event.target.value));
addEventListener("keydown", event => {
  if (event.key === "Escape") search("");
  if (event.key !== "/" || event.target === byId("search") || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  byId("search").focus();
});
addEventListener("hashchange", followAddress);
addEventListener("resize", render);
followAddress();
poll(refreshFleet, () => true);
