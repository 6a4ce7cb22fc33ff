// The console's views of replies: tables, line charts and drawings of graphs.
// Whatever a reply holds is set as text, never as markup; the page's policy forbids the browser anything else.
"use strict";
const views = (() => {
  const ROWS_MAX = 1000;
  const CHARS_MAX = 2000; // of a cell
  const NODES_MAX = 150;
  const COLOURS = 6;

  function made(tag, name, ...children) {
    const element = document.createElement(tag);
    if (name) element.className = name;
    element.append(...children);
    return element;
  }

  function drawn(tag, attributes, ...children) {
    const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    element.append(...children);
    return element;
  }

  const ESCAPES = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\b": "\\b", "\x07": "\\a" };
  const escapedByte = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
  const escaped = (character) => ESCAPES[character] ?? Array.from(new TextEncoder().encode(character), escapedByte).join("");
  const fromHex = (hex, ascii) => hex.replace(/../g, (digits) => (digits < "80" ? ascii(String.fromCharCode(parseInt(digits, 16))) : `\\x${digits}`));
  const visible = (string) => string.replace(/(?! )[\\\p{Cc}\p{Cf}\p{Z}]/gu, escaped);

  /** A string of a reply as it is, apart from bytes that are not UTF-8. */
  function plain(value) {
    if (typeof value === "string") return value;
    return "beginning" in value ? `${plain(value.beginning)}… (${value.bytes} bytes)` : fromHex(value.hex, String);
  }

  /** A value of a reply on one line. Invisible characters are escaped as in redis-cli, so no two strings look alike. */
  function text(value, isQuoted = false) {
    if (value === null) return "(nil)";
    if (Array.isArray(value)) return `[${value.map((one) => text(one, typeof one === "string" && /[,[\]]/.test(one))).join(", ")}]`;
    if (typeof value !== "object" && typeof value !== "string") return String(value);
    if (value.shown !== undefined) return value.shown;
    if (value.error !== undefined) return `(error) ${value.error}`;
    if (value.beginning !== undefined) return `${text(value.beginning)}… (${value.bytes} bytes)`;
    const line = typeof value === "string" ? visible(value) : fromHex(value.hex, visible);
    return isQuoted || /^$|^[ "]| $|^\(nil\)$/.test(line) ? `"${line.replaceAll('"', '\\"')}"` : line;
  }

  /** As `text`, with a line break after each escaped one. */
  const lines = (value) => text(value).replace(/\\./g, (escape) => (escape === "\\n" ? "\\n\n" : escape));

  /** The first characters as a reader counts them, and an ellipsis if there are more. */
  function shortened(line, most) {
    if (line.length <= most) return line;
    let count = 0;
    for (const { index } of new Intl.Segmenter().segment(line)) if (count++ === most) return `${line.slice(0, index)}…`;
    return line;
  }

  const cut = (line, most) => (shortened(line, most) === line ? line : `${shortened(line, most)} (${line.length} characters)`);
  const remark = (line) => made("p", "soft", line);
  const failure = (line) => made("p", "note bad", line);
  const chunks = (list, size) => Array.from({ length: list.length / size }, (_, at) => list.slice(at * size, (at + 1) * size));

  function table(columns, rows) {
    const cell = (value) => (value === null ? made("td", "none", "null") : made("td", "", cut(lines(value), CHARS_MAX)));
    const head = made("thead", "", made("tr", "", ...columns.map((name) => made("th", "", name && text(name)))));
    const body = made("tbody", "", ...rows.slice(0, ROWS_MAX).map((row) => made("tr", "", ...row.map(cell))));
    const found = [made("div", "rows", made("table", "", head, body))];
    if (rows.length > ROWS_MAX) found.push(remark(`The first ${ROWS_MAX} of ${rows.length} rows are shown.`));
    return found;
  }

  /** Any reply. An array of equally long arrays is a table. */
  function reply(value) {
    if (value?.error) return [failure(value.error)];
    if (!Array.isArray(value)) return [made("pre", "", lines(value))];
    if (!value.length) return [remark("(empty array)")];
    const regular = value.every((row) => Array.isArray(row) && row.length === value[0].length);
    const rows = value.map((row, at) => [at + 1, ...(regular ? row : [row])]);
    return table(rows[0].map((_, at) => (at ? "" : "#")), rows);
  }

  function legend(names) {
    return made("p", "legend", ...names.map((name, at) => made("span", `c${at % COLOURS}`, `● ${name}`)));
  }

  const utc = (ms) => (Math.abs(ms) < 8e15 ? new Date(ms).toISOString().replace("T", " ").replace(/(\.000)?Z/, "") : String(ms));

  /** Series are [name, [[milliseconds, value], …]]. Values that are not finite leave a gap. */
  function chart(series, width) {
    const points = series.flatMap(([, samples]) => samples).filter(([, value]) => Number.isFinite(value));
    if (!points.length) return [];
    const range = (at) => points.reduce(([low, high], one) => [Math.min(low, one[at]), Math.max(high, one[at])], [Infinity, -Infinity]);
    const [[first, last], [low, high]] = [range(0), range(1)];
    const ticks = [...new Set([low, (low + high) / 2, high])];
    const digits = high > low ? Math.ceil(Math.log10(Math.max(-low, high) / (high - low))) + 4 : 15; // to tell the ticks apart
    const label = (value) => String(Number(value.toPrecision(Math.min(17, Math.max(4, digits)))));
    const [left, top, bottom] = [12 + 8 * Math.max(...ticks.map((value) => label(value).length)), 10, 190];
    const x = (time) => left + (last > first ? (time - first) / (last - first) : 0.5) * (width - left - 6);
    const y = (value) => bottom - (high > low ? (value - low) / (high - low) : 0.5) * (bottom - top);
    const svg = drawn("svg", { class: "drawing", viewBox: `0 0 ${width} 212`, role: "img", "aria-label": "Line chart" });
    for (const value of ticks) {
      svg.append(drawn("line", { class: "rule", x1: left, x2: width, y1: y(value), y2: y(value) }));
      svg.append(drawn("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, label(value)));
    }
    svg.append(drawn("text", { x: width < 420 ? 0 : left, y: 208 }, utc(first)));
    svg.append(drawn("text", { x: width, y: 208, "text-anchor": "end" }, `${utc(last)} UTC`));
    series.forEach(([, samples], number) => {
      const step = ([time, value], at) => {
        if (!Number.isFinite(value)) return "";
        return `${Number.isFinite(samples[at - 1]?.[1]) ? "L" : "M"}${x(time).toFixed(1)} ${y(value).toFixed(1)}h.5`;
      };
      svg.append(drawn("path", { class: `curve c${number % COLOURS}`, d: samples.map(step).join("") }));
    });
    return series.length > 1 ? [svg, legend(series.map(([name]) => name))] : [svg];
  }

  /** Places nodes so that all repel each other and edges pull; the same graph always looks the same. */
  function layout(nodes, edges, width, height) {
    const places = new Map(nodes.map((node, at) => [node.id, { x: Math.sqrt(at + 1) * Math.cos(at * 2.4), y: Math.sqrt(at + 1) * Math.sin(at * 2.4) }]));
    const all = [...places.values()];
    for (let heat = 1; heat > 0.01; heat *= 0.98) {
      for (const one of all) [one.dx, one.dy] = [-0.3 * one.x, -0.3 * one.y];
      const push = (one, other, force) => {
        const [dx, dy] = [one.x - other.x, one.y - other.y];
        const size = force(Math.hypot(dx, dy) + 0.01);
        [one.dx, one.dy, other.dx, other.dy] = [one.dx + dx * size, one.dy + dy * size, other.dx - dx * size, other.dy - dy * size];
      };
      all.forEach((one, at) => all.slice(at + 1).forEach((other) => push(one, other, (far) => 1 / far ** 2)));
      for (const edge of edges) push(places.get(edge.from), places.get(edge.to), (far) => -far / 2);
      for (const one of all) {
        const share = Math.min(1, heat / (Math.hypot(one.dx, one.dy) + 1e-9));
        [one.x, one.y] = [one.x + one.dx * share, one.y + one.dy * share];
      }
    }
    for (const [axis, size, margin] of [["x", width, 48], ["y", height, 30]]) {
      const values = all.map((one) => one[axis]);
      const [low, span] = [Math.min(...values), Math.max(...values) - Math.min(...values)];
      const scale = Math.min(130, (size - 2 * margin) / (span || 1));
      for (const one of all) one[axis] = size / 2 + (one[axis] - low - span / 2) * scale;
    }
    return places;
  }

  /** The path and the middle of an edge that bends so many steps to one side, to keep clear of parallel ones. */
  function arc(a, b, steps) {
    const share = (36 * steps) / (Math.hypot(b.x - a.x, b.y - a.y) || 1);
    const [dx, dy] = [(a.y - b.y) * share, (b.x - a.x) * share];
    const [x, y] = [(a.x + b.x) / 2 + dx, (a.y + b.y) / 2 + dy];
    return { d: `M${a.x} ${a.y}Q${x + dx} ${y + dy} ${b.x} ${b.y}`, x, y };
  }

  function loop({ x, y }, rank) {
    const size = 36 + 20 * rank;
    return { d: `M${x} ${y}c${-size} ${-size} ${size} ${-size} 0 0`, x, y: y - 0.75 * size };
  }

  /** Nodes are {id, label, name, details}, and edges {from, to, type, details}. */
  function graph(allNodes, allEdges, width) {
    if (!allNodes.length) return [];
    const nodes = allNodes.slice(0, NODES_MAX);
    const ids = new Set(nodes.map((node) => node.id));
    const edges = allEdges.filter((edge) => ids.has(edge.from) && ids.has(edge.to));
    const height = Math.min(460, 140 + 30 * nodes.length);
    const places = layout(nodes, edges, width, height);
    const labels = [...new Set(nodes.map((node) => node.label))];
    const tip = drawn("path", { class: "arrow", d: "M0 0L8 4L0 8z" });
    const marker = drawn("marker", { id: "tip", markerWidth: 8, markerHeight: 8, refX: 17, refY: 4, orient: "auto" }, tip);
    const svg = drawn("svg", { class: "drawing", viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": "Graph" }, marker);
    const pairOf = (edge) => String([edge.from, edge.to].sort());
    const parallel = new Map(edges.map((edge) => [pairOf(edge), []]));
    for (const edge of edges) parallel.get(pairOf(edge)).push(edge);
    for (const edge of edges) {
      const [a, b] = [places.get(edge.from), places.get(edge.to)];
      const siblings = parallel.get(pairOf(edge));
      const rank = siblings.indexOf(edge);
      const { d, x, y } = a === b ? loop(a, rank) : arc(a, b, (rank - (siblings.length - 1) / 2) * (edge.from < edge.to ? 1 : -1));
      svg.append(drawn("path", { class: "edge", d, "marker-end": "url(#tip)" }, drawn("title", {}, edge.details)));
      const middle = { x, y: y - 4, "text-anchor": "middle" };
      if (edges.length <= 25) svg.append(drawn("text", middle, edge.type));
    }
    for (const node of nodes) {
      const { x, y } = places.get(node.id);
      const colour = `c${labels.indexOf(node.label) % COLOURS}`;
      svg.append(drawn("circle", { class: colour, cx: x, cy: y, r: 9 }, drawn("title", {}, node.details)));
      if (nodes.length <= 60) svg.append(drawn("text", { class: "name", x, y: y + 23, "text-anchor": "middle" }, shortened(node.name, 16)));
    }
    const left = allNodes.length > nodes.length ? [remark(`The first ${NODES_MAX} of ${allNodes.length} nodes are drawn.`)] : [];
    return [svg, legend(labels.map((label) => label || "no label")), ...left];
  }

  return { made, plain, text, remark, failure, chunks, table, reply, chart, graph, utc };
})();
