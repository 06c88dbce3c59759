// The view of the fleet: totals, problems, deploys, and one row for each host.

const PROBLEMS_SHOWN = 6, PROBLEMS_MAX = 200;
const WAVES = [["first", "Canary"], ["tenth", "10% of hosts"], ["rest", "Remaining hosts"], [null, "Not yet in a wave"]];
const DEPLOY_STATES = { open: "is in progress", held: "is halted", stopped: "stopped", done: "is deployed" };
const HEALTH_RANKS = ["unknown", "critical", "warning", "ok"];
const fleetName = fleet => fleet.sites.join(", ") || `Fleet of ${fleet.via}`;
const labelsOf = row => Object.entries(row.labels).map(([name, value]) => `${name}=${value}`).join(" ");
// `value` sorts. The first click on a column of counts or times puts the largest first.
const COLUMNS = [
  { key: "host", label: "Host", value: row => row.host },
  { key: "state", label: "State", value: row => rank(row.state) },
  { key: "health", label: "Health", value: row => HEALTH_RANKS.indexOf(row.health), shown: place => HEALTH_RANKS[place].toUpperCase() },
  { key: "labels", label: "Labels", value: row => labelsOf(row) || null },
  { key: "role", label: "Mesh", value: row => row.mesh || null },
  { key: "failed", label: "Failed", value: row => row.failed, tone: "bad", descends: true },
  { key: "paused", label: "Paused", value: row => row.paused, tone: "calm", descends: true },
  { key: "version", label: "Version", value: row => row.deployed },
  { key: "mgmt", label: "mgmt", value: row => row.version },
  { key: "change", label: "Last change", value: row => row.last_change, shown: time, descends: true },
];

function problemEntry(problem, hosts) {
  const isResource = problem.standing !== null;
  const names = hostNames(hosts.map(([host, subject]) => [host, isResource && subject]));
  const body = [
    html("p", {}, problem.subject && [html("code", {}, problem.subject), " "], problem.text),
    html("small", {}, `${counted(hosts.length, "host")}: `), names,
  ];
  return entry(`${problem.kind} ${problem.subject} ${problem.text}`, problem.standing ?? problem.kind, body, problem);
}

function problemsSection(fleet) {
  const chosen = new Set(fleet.hosts.filter(row => hasChosenState(row.state)).map(row => row.host));
  const labels = new Map(fleet.hosts.map(row => [row.host, labelsOf(row)]));
  const found = fleet.problems.flatMap(problem => {
    const isMeant = matches(problem.subject, problem.text, problem.at, problem.kind);
    const hosts = problem.hosts.filter(([host, subject]) => chosen.has(host) && (isMeant || matches(host, subject, labels.get(host))));
    return hosts.length ? [[problem, hosts]] : [];
  });
  const entries = found.slice(0, PROBLEMS_MAX).map(([problem, hosts]) => problemEntry(problem, hosts));
  const rest = entries.splice(PROBLEMS_SHOWN);
  const namesOf = isMeant => fleet.hosts.filter(row => chosen.has(row.host) && isMeant(row)).map(row => [row.host]);
  const incomplete = namesOf(row => row.more_problems > 0);
  return section("problems", "Problems",
    entries.length ? html("ul", { class: "entries" }, entries) : nothing("All hosts below answered, and no resources failed."),
    rest.length > 0 && html("details", {}, html("summary", {}, `${found.length - PROBLEMS_SHOWN} more`),
      html("ul", { class: "entries" }, rest),
      found.length > PROBLEMS_MAX && remark(`Search to find the last ${found.length - PROBLEMS_MAX}.`)),
    incomplete.length > 0 && html("div", {}, html("small", {}, "Open these hosts to see more problems: "), hostNames(incomplete)));
}

function waveItem(deploy, wave, title) {
  const hosts = deploy.hosts.filter(host => host.wave === wave);
  if (!hosts.length && wave === null) return null;
  const groups = [...Map.groupBy(hosts, host => host.progress)].sort(([one], [other]) => rank(one) - rank(other));
  let end = 0;
  const parts = groups.toReversed().filter(([word]) => word !== "not begun").map(([word, group]) => {
    const x = end, width = 100 * group.length / hosts.length;
    end += width;
    return svg("rect", { class: tone(word), x: `${x}%`, width: `${width}%`, height: 6 });
  });
  const lines = groups.map(([word, group]) => html("div", { "data-key": word }, badge(word), " ",
    hostNames(group.map(({ host }) => [host])),
    [...new Set(group.map(({ why }) => why))].filter(Boolean).slice(0, 3).map(why => html("small", {}, why))));
  const good = hosts.filter(host => host.progress === "good").length;
  const share = wave === null ? hosts.length : hosts.length > 0 && `${good} of ${hosts.length} passed`;
  return html("li", { "data-key": title, "aria-current": deploy.state !== "done" && deploy.wave === wave && "step" },
    html("h3", {}, title, " ", html("small", {}, share)), svg("svg", { class: "bar", "aria-hidden": true }, parts), lines);
}

function deploySection(deploy, number) {
  const good = deploy.hosts.filter(host => host.progress === "good").length;
  const title = `Version ${deploy.number} of ${deploy.site} ${DEPLOY_STATES[deploy.state]}`;
  const facts = [deploy.message, `verified on ${good} of ${counted(deploy.hosts.length, "host")}`, deploy.signed && ["signed ", time(deploy.signed)]];
  const waves = html("ol", { class: "waves" }, WAVES.map(([wave, name]) => waveItem(deploy, wave, name)));
  // A host that is silent is among the problems already.
  const isSettled = deploy.state === "done" && deploy.hosts.every(host => ["good", "no answer"].includes(host.progress));
  return section(`deploy-${number}`, title, remark(facts.filter(Boolean).map((fact, place) => [place > 0 && " · ", fact])),
    deploy.why && notice("bad", deploy.why),
    deploy.is_unconfirmed && notice("warn", "The mesh has no quorum, so this is the last known state."),
    isSettled ? html("details", {}, html("summary", {}, "Waves"), waves) : waves);
}

function hostRow(row) {
  const cells = COLUMNS.slice(2).map(column => {
    const value = column.value(row), shown = column.shown ? column.shown(value) : value;
    return html("td", { class: value || column.key === "health" ? column.tone : "nothing", "data-label": column.label }, shown ?? "–");
  });
  return html("tr", { "data-key": row.host },
    html("th", { scope: "row" }, hostLink(row.host)), html("td", { title: row.why }, badge(row.state)), cells);
}

// Most rows stay as they are from one answer to the next, and making them takes most of the time of a refresh.
function changedRows(rows) {
  const shown = new Set([...document.querySelectorAll("#hosts tbody tr")].map(element => element.source));
  return rows.map(row => {
    const source = JSON.stringify(row), isUnchanged = shown.has(source);
    return Object.assign(isUnchanged ? html("tr", { "data-key": row.host }) : hostRow(row), { source, isUnchanged });
  });
}

function hostsSection(fleet) {
  const sort = choices().get("sort") ?? "state", descends = sort.startsWith("-");
  const sorted = COLUMNS.find(column => column.key === sort.replace("-", "")) ?? COLUMNS[1];
  const compare = (one, other) => {
    const [first, second] = [sorted.value(one), sorted.value(other)];
    // Unknown values come last in both directions.
    if (first === null || second === null) return (first === null) - (second === null);
    return (descends ? -1 : 1) * (typeof first === "number" ? first - second : compareNames(first, second));
  };
  const troubled = new Set(fleet.problems.filter(problem => matches(problem.subject, problem.text, problem.at))
    .flatMap(problem => problem.hosts.map(([host]) => host)));
  const rows = fleet.hosts
    .filter(row => hasChosenState(row.state) && (troubled.has(row.host) || matches(row.host, row.state, row.health, row.mesh, labelsOf(row), row.version)))
    .sort((one, other) => compare(one, other) || compareNames(one.host, other.host));
  const heads = COLUMNS.map(column => {
    const next = (column === sorted ? !descends : column.descends) ? `-${column.key}` : column.key;
    return html("th", { scope: "col", "aria-sort": column === sorted && (descends ? "descending" : "ascending") },
      html("a", { href: linkTo({ sort: next }) }, column.label));
  });
  return section("hosts", "Hosts",
    html("table", {}, html("thead", {}, html("tr", {}, heads)), html("tbody", {}, changedRows(rows))), !rows.length && nothing(""));
}

function showFleet(fleet) {
  const sum = key => fleet.hosts.reduce((total, row) => total + (row[key] ?? 0), 0);
  const counts = [...Map.groupBy(fleet.hosts, row => row.state)].map(([word, rows]) => [word, rows.length]);
  const troubled = fleet.hosts.filter(row => tone(row.state) === "bad").length;
  document.title = `${troubled ? `(${troubled}) ` : ""}${fleetName(fleet)} · mgmt`;
  show("title", fleetName(fleet));
  show("summary", `${counted(sum("resources"), "resource")}, ${sum("failed")} failed and ${sum("paused")} paused`,
    fleet.hosts.some(row => row.state === "no answer") && " on reachable hosts", ` · seen from ${fleet.via}`);
  show("view", fleet.notices.map(text => notice("bad", text)), totals("host", counts), problemsSection(fleet),
    fleet.deploys.map(deploySection), hostsSection(fleet));
}
