// The view of one host: what is wrong, the differences that it would repair, its graph, its resources and its history.

const LISTED_MAX = 300, HISTORY_SHOWN = 15;

function diffLines(diff) {
  const toneOf = line => ({ "+": "good", "-": "bad", "@": "calm" })[line[0]] ?? "idle";
  return html("pre", {}, diff.split("\n").map(line => html("span", { class: toneOf(line) }, `${line}\n`)));
}

function resourceList(resources, details) {
  const entries = resources.slice(0, LISTED_MAX).map(one => {
    const lines = [one.fault, one.drift, one.changed_by && `recently changed ${one.changed_by}`,
      one.waits_for && `waits for ${one.waits_for}`].filter(Boolean);
    const name = html("a", { href: linkTo({ find: one.resource, state: null }) }, html("code", {}, one.resource));
    const body = [name, lines.map(line => html("p", {}, line)), one.diff && diffLines(one.diff)];
    return entry(one.resource, one.standing, body, { at: placeOf(one, details), since: one.since });
  });
  return [html("ul", { class: "entries" }, entries),
    resources.length > LISTED_MAX && remark(`${resources.length - LISTED_MAX} more: search to find them.`)];
}

const placeOf = (resource, details) => [details.modules[resource.module]?.file, resource.line].filter(Boolean).join(":");

function historySection(details) {
  const lines = details.history.filter(line => matches(line.text)).map(line => html("li", { "data-key": line.time },
    html("small", {}, time(line.time)), html("span", { class: tone(line.event) === "bad" && "bad" }, line.text)));
  const older = lines.splice(HISTORY_SHOWN);
  return section("history", "History",
    details.history_error && notice("warn", `The history cannot be read, so these are the events of this run: ${details.history_error}`),
    lines.length ? html("ul", { class: "history" }, lines) : nothing("Nothing has happened yet."),
    older.length > 0 && html("details", {}, html("summary", {}, `${older.length} earlier`), html("ul", { class: "history" }, older)));
}

function detailSections(details) {
  const found = details.resources.filter(one =>
    hasChosenState(one.standing) && matches(one.resource, named(one.standing), one.fault, one.drift, placeOf(one, details)));
  const isWrong = one => Boolean(one.fault) || ["bad", "warn"].includes(tone(one.standing));
  const wrong = found.filter(isWrong), differing = found.filter(one => !isWrong(one) && one.drift);
  const others = found.filter(one => !isWrong(one) && !one.drift), counts = new Map();
  for (const [word, count] of details.modules.flatMap(module => Object.entries(module.counts))) counts.set(word, (counts.get(word) ?? 0) + count);
  const pauses = details.pauses.map(pause => notice("calm", html("code", {}, pause.target), ` is paused by ${pause.by} until `,
    time(pause.until), pause.message && `: ${pause.message}`));
  const restriction = "This page is connected to a host without the admin role, so it shows only failures, drift and the " +
    "events of this run. Open the page on an admin host for all resources, the graph, diffs, warnings and the history.";
  return [
    details.is_restricted ? notice("idle", restriction) : totals("resource", [...counts]),
    details.warnings.map(text => notice("warn", text)), pauses, details.notes.map(text => notice("idle", text)),
    wrong.length > 0 && section("wrong", "Resource problems", resourceList(wrong, details)),
    differing.length > 0 && section("differences", "Pending changes", resourceList(differing, details)),
    !details.is_restricted && details.resources.length > 0 && drawingSection(details, found),
    historySection(details),
    others.length > 0 && section("resources", others.length < found.length ? "Other resources" : "Resources", resourceList(others, details)),
    !found.length && !details.is_restricted && section("resources", "Resources", nothing("The graph has no resources.")),
    details.more_resources > 0 && notice("idle",
      `${counted(details.more_resources, "resource")} not shown; problems are listed first. Run \`mgmt status --all\` on the host to list all.`),
  ];
}

// `answer` has the details or an error. Until there are details, the problems that the fleet knows are shown.
function showHost(name, fleet, answer) {
  const row = fleet.hosts.find(other => other.host === name);
  const problems = fleet.problems.flatMap(problem => problem.hosts.filter(([host]) => host === name).map(([, subject]) => ({ ...problem, subject })))
    .filter(problem => !answer?.details || ["no answer", "refused"].includes(problem.kind))
    .map(problem => entry(problem.subject, problem.standing ?? problem.kind,
      html("p", {}, problem.subject && [html("code", {}, problem.subject), " "], problem.text),
      problem.hosts.length === 1 ? problem : { at: problem.at }));
  const facts = [
    row && `health ${row.health.toUpperCase()}`, row && labelsOf(row), row?.mesh, row?.deployed && `version ${row.deployed} of ${row.site?.split(":")[0]}`, row?.version && `mgmt ${row.version}`,
    row?.last_change && ["last change ", time(row.last_change)],
  ];
  document.title = `${name} · ${fleetName(fleet)} · mgmt`;
  show("title", html("a", { href: "#" }, fleetName(fleet)), " / ", name);
  show("summary", row && [badge(row.state), " "], facts.filter(Boolean).map((fact, place) => [place > 0 && " · ", fact]));
  show("view", fleet.notices.map(text => notice("bad", text)), answer?.error && notice("bad", answer.error),
    problems.length > 0 && section("reported", "Host problems", html("ul", { class: "entries" }, problems)),
    answer?.details ? detailSections(answer.details) : !answer && notice("idle", "Loading…"));
}
