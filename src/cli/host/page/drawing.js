// Draws the graph of a host. A module is one box until it is opened. A search shows its matches and their neighbours.

const DRAWN_MAX = 120, LABEL_CHARACTERS = 34;
const BOX = { height: 42, gapX: 48, gapY: 14, characterWidth: 7.3, margin: 4 };

// Shortens names that are too long. The parts that most names share go first, and different names stay different.
function shortLabels(names) {
  const partsOf = name => name.match(/^\w+\[|[^/. _-]{1,14}[/. _-]?|./gsu) ?? [];
  const uses = new Map();
  for (const name of names) for (const part of new Set(partsOf(name))) uses.set(part, (uses.get(part) ?? 0) + 1);
  const shorten = name => {
    const parts = partsOf(name), dropped = new Set(), middle = parts.length / 2;
    const label = () => parts.map((part, place) => (!dropped.has(place) ? part : dropped.has(place - 1) ? "" : "…")).join("");
    // The kind and the end stay.
    const order = [...parts.keys()].slice(1, -1).filter(place => parts[place].length > 1 || place > 1)
      .sort((one, other) => uses.get(parts[other]) - uses.get(parts[one]) || Math.abs(one - middle / 2) - Math.abs(other - middle / 2));
    for (const place of order) if (label().length > LABEL_CHARACTERS) dropped.add(place);
    return label();
  };
  const labels = names.map(name => (name.length > LABEL_CHARACTERS ? shorten(name) : name));
  return labels.map((label, place) => (labels.indexOf(label) === labels.lastIndexOf(label) ? label : names[place]));
}

// `modules/app/graph.yaml` is `app`, and another file has its name. Equal names keep their paths.
function moduleNames(modules) {
  const short = modules.map(({ file }) => file.match(/modules\/([^/]+)\/graph\.yaml$/)?.[1] ?? (file.split("/").pop() || "others"));
  return short.map((name, place) => (short.indexOf(name) === short.lastIndexOf(name) ? name : modules[place].file));
}

// Gives each box the column after its last predecessor. Modules may depend on each other: such an edge points back.
function assignColumns(boxes, edges) {
  const incoming = Map.groupBy(edges, edge => edge.to), open = new Set();
  const columnOf = box => {
    if (box.column === undefined) {
      open.add(box);
      const before = (incoming.get(box) ?? []).filter(edge => !open.has(edge.from));
      box.column = Math.max(0, ...before.map(edge => columnOf(edge.from) + 1));
      open.delete(box);
    }
    return box.column;
  };
  boxes.forEach(columnOf);
  return incoming;
}

// Boxes without edges fill the rows below the others.
function layOut(boxes, edges, width) {
  const connected = new Set(edges.flatMap(edge => [edge.from, edge.to])), stepY = BOX.height + BOX.gapY;
  const widthOf = group => 18 + BOX.characterWidth * Math.max(...group.flatMap(box => [box.label.length, box.detail.length]));
  const incoming = assignColumns([...connected], edges);
  const columns = [...Map.groupBy(connected, box => box.column)].sort(([one], [other]) => one - other);
  let x = BOX.margin, top = BOX.margin;
  for (const [, column] of columns) {
    const pull = box => Math.min(...(incoming.get(box) ?? []).map(edge => edge.from.y ?? Infinity), 1e9), size = widthOf(column);
    column.map(box => [pull(box), box]).sort(([one, first], [other, second]) => one - other || compareNames(first.name, second.name))
      .forEach(([, box], row) => Object.assign(box, { x, y: BOX.margin + row * stepY, width: size }));
    x += size + BOX.gapX;
    top = Math.max(top, BOX.margin + column.length * stepY);
  }
  const loose = boxes.filter(box => !connected.has(box)), size = widthOf(loose);
  const perRow = Math.max(1, Math.floor(width / (size + BOX.gapY)));
  loose.forEach((box, place) => Object.assign(box, {
    x: BOX.margin + (place % perRow) * (size + BOX.gapY), y: top + Math.floor(place / perRow) * stepY, width: size,
  }));
}

// Leaves out the edges that say nothing new: those that do not refresh, and whose order follows from a longer way.
function withoutImplied(edges) {
  const forward = Map.groupBy(edges.filter(edge => edge.to.column > edge.from.column), edge => edge.from), later = new Map();
  const next = box => (forward.get(box) ?? []).map(edge => edge.to);
  const after = box => {
    if (!later.has(box)) later.set(box, new Set(next(box).flatMap(other => [other, ...after(other)])));
    return later.get(box);
  };
  return edges.filter(edge => edge.notifies || !next(edge.from).some(other => after(other).has(edge.to)));
}

// An edge that skips a column runs between the rows, so that it does not seem to touch the boxes there.
function edgePath({ from, to, notifies }) {
  const [x, y, endX, endY] = [from.x + from.width, from.y + BOX.height / 2, to.x, to.y + BOX.height / 2];
  const lane = from.y + BOX.height + BOX.gapY / 2, half = BOX.gapX / 2;
  const d = to.column === from.column + 1 ? `M${x} ${y}C${x + half} ${y} ${endX - half} ${endY} ${endX} ${endY}`
    : to.column > from.column ? `M${x} ${y}C${x + half} ${y} ${x + half} ${lane} ${x + BOX.gapX} ${lane}H${endX - BOX.gapX}` +
      `C${endX - half} ${lane} ${endX - half} ${endY} ${endX} ${endY}`
    : `M${from.x + half} ${from.y + BOX.height}V${lane}H${endX + to.width + half}V${endY + 10}H${endX + to.width}`;
  return svg("path", { d, class: notifies && "notify", "marker-end": "url(#arrow)" });
}

function moduleBox(module, name, opened) {
  const counts = Object.entries(module.counts).sort(([one], [other]) => rank(one) - rank(other));
  const all = counts.reduce((sum, [, count]) => sum + count, 0), [word, count] = counts[0] ?? ["clean", 0];
  const detail = tone(word) === "good" ? counted(all, "resource") : `${count} of ${all} ${named(word)}`;
  return { key: module.file, name: `▸ ${name}`, title: module.file, word, detail, isModule: true, href: linkTo({ open: [...opened, name] }) };
}

// The boxes, and the box of each resource that is drawn.
function chooseBoxes(details, found, opened, names) {
  const boxOf = new Map(), boxes = [];
  const add = resource => {
    const { resource: name, standing } = resource;
    const box = { key: name, name, title: name, word: standing, detail: named(standing), href: linkTo({ find: name, state: null }) };
    boxOf.set(resource, box);
    boxes.push(box);
  };
  if (found.length < details.resources.length) {
    const isFound = new Set(found), ends = details.edges.map(([from, to]) => [details.resources[from], details.resources[to]]);
    const near = new Set([...found, ...ends.filter(pair => pair.some(end => isFound.has(end))).flat()]);
    [...near].slice(0, DRAWN_MAX).forEach(add);
    return { boxes, boxOf, omitted: near.size - boxes.length };
  }
  const isOpen = place => names.length === 1 || opened.includes(names[place]);
  const folded = details.modules.map((module, place) => !isOpen(place) && moduleBox(module, names[place], opened));
  const unfolded = details.resources.filter(resource => !folded[resource.module]);
  for (const resource of details.resources) if (folded[resource.module]) boxOf.set(resource, folded[resource.module]);
  unfolded.slice(0, DRAWN_MAX).forEach(add);
  const modules = folded.filter(Boolean), omitted = unfolded.length - boxes.length + Math.max(0, modules.length - DRAWN_MAX);
  return { boxes: modules.slice(0, DRAWN_MAX).concat(boxes), boxOf, omitted };
}

function drawingSection(details, found) {
  const names = moduleNames(details.modules), opened = choices().getAll("open").filter(name => names.includes(name));
  const { boxes, boxOf, omitted } = chooseBoxes(details, found, opened, names), joined = new Map();
  shortLabels(boxes.map(box => box.name)).forEach((label, place) => Object.assign(boxes[place], { label, place }));
  for (const [start, end, notifies] of details.edges) {
    const from = boxOf.get(details.resources[start]), to = boxOf.get(details.resources[end]);
    if (!from?.label || !to?.label || from === to) continue;
    const key = `${from.place} ${to.place}`;
    joined.set(key, { from, to, notifies: notifies || joined.get(key)?.notifies });
  }
  const edges = [...joined.values()];
  layOut(boxes, edges, byId("view").clientWidth - 30);
  const shapes = boxes.map(box => svg("a", {
    href: box.href, class: `${tone(box.word)} ${box.isModule ? "module" : "resource"}`, "data-key": box.key,
    "aria-label": `${box.title}: ${box.detail}`, transform: `translate(${box.x} ${box.y})`,
  }, svg("title", {}, box.title), svg("rect", { width: box.width, height: BOX.height, rx: 6 }),
  svg("text", { x: 9, y: 18 }, box.label), svg("text", { x: 9, y: 33 }, box.detail)));
  const size = {
    width: Math.max(0, ...boxes.map(box => box.x + box.width + BOX.margin)),
    height: Math.max(0, ...boxes.map(box => box.y + BOX.height + BOX.gapY)),
  };
  const arrow = svg("marker", { id: "arrow", markerWidth: 7, markerHeight: 6, refX: 7, refY: 3, orient: "auto" }, svg("path", { d: "M0 0L6 3L0 6z" }));
  const folds = found.length < details.resources.length
    ? html("a", { href: linkTo({ find: null, state: null }) }, "Show the whole graph")
    : opened.map(name => html("a", { href: linkTo({ open: opened.filter(other => other !== name) }), "data-key": name }, `▾ Fold ${name}`));
  return section("graph", "Graph", html("p", { class: "folds" }, folds),
    html("div", { id: "drawing" }, svg("svg", size, arrow, svg("g", {}, withoutImplied(edges).map(edgePath)), shapes)),
    remark("Arrows show the order; dashed arrows also notify. Click a module to open it, or a resource to see its neighbours.",
      omitted > 0 && ` ${omitted} more boxes do not fit: search to find them.`,
      details.more_edges > 0 && ` ${counted(details.more_edges, "edge")} not shown.`));
}
