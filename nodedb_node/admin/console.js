// The console: sends commands to /query as a user of the node, and shows their replies with console_views.js.
// The password stays in this script's memory.
"use strict";
(() => {
  const { made, plain, text, remark, failure, chunks, table } = views;
  const PAGE = 100; // keys of the list, and elements of a value
  const GRAPH_NODES = 30;
  const GRAPH_SAMPLE = `MATCH (n) WITH n LIMIT ${GRAPH_NODES} OPTIONAL MATCH (n)-[e]->(m) RETURN n, e, m LIMIT ${PAGE}`;
  const SCANS_MAX = 30; // for one page of keys
  const [RETRIES_MAX, RETRY_MS] = [150, 500]; // longer than the node lets a query run
  const [STRING_BYTES, CELL_BYTES] = [65536, 1900]; // that are shown of a string or document, and of an element
  const TYPES = ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL", "TSDB-TYPE", "vectorset", "MBbloom--", "graphdata"];
  const TYPE_NAMES = { "MBbloom--": "Bloom filter", "ReJSON-RL": "JSON", "TSDB-TYPE": "series", graphdata: "graph" };
  const EXAMPLES = { Commands: "One command on each line, such as HGETALL user:1", SQL: "SELECT * FROM users LIMIT 10", Cypher: "MATCH p = ()-->() RETURN p LIMIT 25" };

  const REPORTS = /^(INFO|LOLWUT|CLIENT (LIST|INFO)|CLUSTER (NODES|INFO)|(MEMORY|LATENCY) (DOCTOR|GRAPH))\b/; // prose, shown as it is
  const CUT_OFF = "The connection to the node failed. The commands may have run: check before you repeat them.";

  const byId = (id) => document.getElementById(id);
  const width = () => Math.max(280, byId("asking").clientWidth - 26);
  let login = {};
  const running = new Set(); // the queries that have no result yet
  let lastExample = "";
  let scan = null; // the search whose keys are listed
  let newest = 0; // the number of the request whose result may be shown
  let retries = null; // settles when all requests that found the node busy have their answers
  let listing = Promise.resolve(); // settles when the lists of the last login are complete

  /**
   * A busy node answers 429 and runs nothing, so the request is repeated; later requests wait behind it, in order.
   * Queries of a page that was closed or reloaded keep the node busy too, for example while the SQL process starts.
   */
  async function post(body) {
    const attempt = () => fetch("/query", { method: "POST", headers: { "content-type": "application/json" }, body });
    const first = retries ? null : await attempt();
    if (first && first.status !== 429) return first;
    const answered = Promise.resolve(retries).then(async () => {
      for (let left = RETRIES_MAX; ; left--) {
        const answer = await attempt();
        if (answer.status !== 429 || !left) return answer;
        await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      }
    });
    const own = (retries = answered.catch(() => {}).then(() => retries === own && (retries = null)));
    return answered;
  }

  /** The replies to some commands. Throws if the request itself is refused. The node cuts strings after `cut` bytes. */
  async function send(commands, { db = Number(byId("db").value), cut, protocol } = {}) {
    const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
    const cutOff = () => Promise.reject(new Error(CUT_OFF));
    const answer = await post(JSON.stringify({ commands, db, cut, protocol, id, ...login })).catch(cutOff);
    const body = await answer.text().catch(cutOff);
    if (!answer.ok) throw Object.assign(new Error(body.trim()), { status: answer.status });
    return JSON.parse(body);
  }

  /** As `send`, but an error among the replies is thrown too. */
  async function must(commands, options) {
    const replies = await send(commands, options);
    const failed = replies.find((reply) => reply?.error);
    if (failed) throw new Error(failed.error);
    return replies;
  }

  async function show(work) {
    const [number, began] = [++newest, performance.now()];
    byId("took").textContent = "running…";
    const elements = await work().catch((error) => [failure(error.message)]);
    if (number !== newest) return;
    byId("result").replaceChildren(...elements);
    byId("result").hidden = false;
    byId("took").textContent = `${Math.round(performance.now() - began)} ms`;
  }

  function clearResult() {
    newest++;
    byId("result").hidden = true;
    byId("result").replaceChildren();
    byId("took").textContent = "Ctrl+Enter";
  }

  // ---- commands ----

  /** The words of a line, with quotes and escapes as in redis-cli. */
  function words(line) {
    const word = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"']\S*))(?=\s|$)/y;
    const found = [];
    for (const end = line.trimEnd().length; word.lastIndex < end; ) {
      const match = word.exec(line);
      if (!match) throw new Error(`A quote is not closed, or text follows it: ${line}`);
      found.push(match[3] ?? match[2]?.replaceAll("\\'", "'") ?? unescaped(match[1]));
    }
    return found;
  }

  function unescaped(quoted) {
    const controls = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };
    const hex = (part) => Array.from(new TextEncoder().encode(part), (byte) => byte.toString(16).padStart(2, "0")).join("");
    const parts = /\\x([0-9a-fA-F]{2})|\\(.)|([^\\]+)/gu;
    return { hex: quoted.replace(parts, (_, digits, sign, plain) => digits?.toLowerCase() ?? hex(plain ?? controls[sign] ?? sign)) };
  }

  const numbers = (samples) => samples.map(([time, value]) => [Number(time), Number(value)]);

  function samples(list) {
    const rows = list.map(([time, value]) => [views.utc(Number(time)), time, value]);
    return [...views.chart([["", numbers(list)]], width()), ...table(["time (UTC)", "timestamp", "value"], rows)];
  }

  const nameOf = (command) => plain(command[0]).toUpperCase();

  function replyTo(command, reply) {
    const name = nameOf(command);
    if (typeof reply === "string" && REPORTS.test(command.map(plain).join(" ").toUpperCase())) return [made("pre", "", reply)];
    if (!Array.isArray(reply) || !reply.length) return views.reply(reply);
    if (name === "SQL") return rowsOf(reply);
    if (name === "HGETALL") return table(["field", "value"], chunks(reply, 2));
    if (/^TS\.(REV)?RANGE$/.test(name)) return samples(reply);
    if (!/^TS\.M(REV)?RANGE$/.test(name)) return views.reply(reply);
    return [...views.chart(reply.map(([key, , list]) => [text(key), numbers(list)]), width()), ...views.reply(reply)];
  }

  /** The database in which these commands have left their connection. */
  function selectedAfter(sent, replies, db) {
    let queued = db;
    sent.forEach((command, at) => {
      const name = nameOf(command);
      if (name === "SELECT" && !replies[at].error) queued = plain(command[1]);
      if (replies[at] === "OK" && name === "SELECT") db = queued;
      if (name === "EXEC" && Array.isArray(replies[at])) db = queued;
      if (name === "EXEC" || name === "DISCARD") queued = db;
    });
    return db;
  }

  /** SELECT moves the selector at once, because the next run may begin before this one has its replies. */
  async function sendAndSelect(sent) {
    const selector = byId("db");
    const before = selector.value;
    const wanted = sent.filter((command) => nameOf(command) === "SELECT").map((command) => command.slice(1).map(plain).join(" "));
    if (!wanted.length) return send(sent);
    if (!wanted.every((db) => [...selector.options].some((option) => option.value === db))) throw new Error("SELECT needs a database from 0 to 15. Nothing was run.");
    selector.value = wanted.at(-1);
    const replies = await send(sent, { db: Number(before) });
    if (selector.value === wanted.at(-1)) selector.value = selectedAfter(sent, replies, before);
    return replies;
  }

  async function commands(source) {
    const lines = source.split("\n").filter((line) => line.trim());
    const sent = lines.map(words);
    const replies = await sendAndSelect(sent);
    return replies.flatMap((reply, at) => [...(lines.length > 1 ? [made("h3", "", lines[at])] : []), ...replyTo(sent[at], reply)]);
  }

  // ---- SQL ----

  /** If the first column has times, each column of numbers is a curve. */
  function chartOf(columns, rows) {
    const time = (value) => (/^\d{4}-\d\d-\d\d/.test(value) ? Date.parse(value.replace(" ", "T").replace(/T[\d:.]+$/, "$&Z").replace(/(T.*[+-]\d\d)$/, "$1:00")) : NaN);
    const timed = rows.filter(([first]) => !isNaN(time(first))).sort((a, b) => time(a[0]) - time(b[0]));
    if (timed.length < 2 || columns.length < 2) return [];
    const isNumber = (value) => /^(-?\d|-?inf$|nan$)/.test(value) && (!isNaN(value) || /^\D+$/.test(value));
    const numeric = columns.map((_, at) => at).filter((at) => at && timed.every((row) => row[at] === null || isNumber(row[at])));
    const chart = views.chart(numeric.map((at) => [text(columns[at]), timed.map((row) => [time(row[0]), Number(row[at] ?? NaN)])]), width());
    if (!chart.length) return [remark("There is no chart, because no column has numbers.")];
    return timed.length < rows.length ? [...chart, remark(`The chart leaves out ${counted(rows.length - timed.length, "row")} without a time.`)] : chart;
  }

  const counted = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;
  const rowsOf = ([columns, ...rows]) => [...chartOf(columns, rows), ...table(columns, rows), remark(counted(rows.length, "row"))];

  async function sql(source) {
    const [reply] = await send([["SQL", source]], { protocol: 3 });
    return typeof reply === "number" ? [remark(`${counted(reply, "row")} affected`)] : replyTo(["SQL"], reply);
  }

  // ---- Cypher ----

  const iso = (seconds) => new Date(1000 * seconds).toISOString().replace(".000Z", "");

  /** A compact reply has a duration as the time at which it ends if it begins in 1970. */
  function duration(seconds) {
    const end = new Date(1000 * seconds);
    const parts = (counts, units) => counts.map((count, at) => (count ? count + units[at] : "")).join("");
    const clock = (rest) => [rest / 3600, (rest % 3600) / 60, rest % 60].map(Math.trunc);
    const days = seconds < 0 ? [0, 0, Math.trunc(seconds / 86400)] : [end.getUTCFullYear() - 1970, end.getUTCMonth(), end.getUTCDate() - 1];
    const [date, time] = [parts(days, "YMD"), parts(clock(seconds % 86400), "HMS")];
    return time ? `P${date}T${time}` : `P${date || "T0S"}`;
  }

  const TEMPORAL = { 13: iso, 14: (seconds) => iso(seconds).split("T")[0], 15: (seconds) => iso(seconds).split("T")[1], 16: duration };

  /** Reads the values of a compact reply as text, and collects their nodes and edges. */
  function graphReader(labels, types, keys) {
    const [nodes, edges] = [new Map(), new Map()];
    const map = (pairs) => `{${pairs.map(([key, shown]) => `${key}: ${shown}`).join(", ")}}`;
    const properties = (list) => (list.length ? ` ${map(list.map(([key, ...value]) => [keys[key], read(value, true)]))}` : "");

    function node([id, ownLabels, list]) {
      const details = `(${ownLabels.map((label) => `:${labels[label]}`).join("")}${properties(list)})`;
      const named = list.find(([key]) => /^(name|title)$/.test(keys[key])) ?? list[0];
      nodes.set(id, { id, label: labels[ownLabels[0]] ?? "", name: named ? read(named.slice(1)) : String(id), details });
      return details;
    }

    function edge([id, type, from, to, list]) {
      const details = `[:${types[type]}${properties(list)}]`;
      edges.set(id, { from, to, type: types[type], details });
      for (const end of [from, to]) if (!nodes.has(end)) nodes.set(end, { id: end, label: "", name: String(end), details: `node ${end}` });
      return details;
    }

    function path([[, stops], [, steps]]) {
      const arrow = ([, step], at) => (step[2] === stops[at][1][0] ? `-${edge(step)}->` : `<-${edge(step)}-`);
      return stops.map((stop, at) => read(stop) + (steps[at] ? arrow(steps[at], at) : "")).join("");
    }

    function read([type, value], nested = false) {
      if (type === 1) return nested ? "null" : null;
      if (type === 2) return text(value, nested);
      if (type === 6) return `[${value.map((one) => read(one, true)).join(", ")}]`;
      if (type === 10) return map(chunks(value, 2).map(([key, one]) => [key, read(one, true)]));
      return ({ 7: edge, 8: node, 9: path, ...TEMPORAL }[type] ?? text)(value);
    }

    return { read, nodes, edges };
  }

  /** GRAPH.QUERY creates the graph even if it only reads, so it gets only the queries that write. */
  async function cypher(source, graph) {
    if (!graph) throw new Error("Name the graph in the box beside the language.");
    const [db, own] = [Number(byId("db").value), login];
    const ask = (verb) => must([[verb, graph, source, "--compact"]], { db });
    const [reply] = await ask("GRAPH.RO_QUERY").catch((error) => {
      if (/only on read-only queries/.test(error.message) && own === login) return ask("GRAPH.QUERY");
      throw /on empty key/.test(error.message) ? new Error(`There is no graph ${text(graph, true)}.`) : error;
    });
    const statistics = remark(reply.at(-1).join(" · "));
    if (reply.length < 3) return [statistics];
    const lists = await must(["labels", "relationshipTypes", "propertyKeys"].map((name) => ["GRAPH.RO_QUERY", graph, `CALL db.${name}()`]));
    const { read, nodes, edges } = graphReader(...lists.map(([, names]) => names.flat()));
    const rows = reply[1].map((row) => row.map((value) => (value[0] === 1 ? null : { shown: read(value) })));
    return [...views.graph([...nodes.values()], [...edges.values()], width()), ...table(reply[0].map(([, name]) => name), rows), statistics];
  }

  /** A query runs once for a double click or a held key, and not again before it has its result. */
  async function run(event) {
    event.preventDefault();
    const [language, source, graph] = ["language", "text", "graph"].map((id) => byId(id).value);
    const query = JSON.stringify([language, source, graph, byId("db").value]);
    if (!source.trim() || event.repeat || event.detail > 1 || running.has(query)) return;
    running.add(query);
    await show(() => ({ Commands: commands, SQL: sql, Cypher: cypher })[language](source, graph));
    running.delete(query);
    guarded(findKeys, sideLists);
  }

  function choose(language) {
    byId("language").value = language;
    byId("graph").hidden = language !== "Cypher";
    byId("text").placeholder = EXAMPLES[language];
  }

  // ---- keys ----

  /** Indents JSON without parsing it, which would round long numbers. */
  function indented(json) {
    let depth = 0;
    const line = () => `\n${"  ".repeat(depth)}`;
    return json.replace(/"(?:[^"\\]|\\.)*"?|\{\}|\[\]|[{}[\],:]/g, (token) => {
      if (token.length > 1) return token;
      if (token === ":") return ": ";
      depth += "{[".includes(token) - "}]".includes(token);
      return "}]".includes(token) ? line() + token : token + line();
    });
  }

  const listed = (columns) => (list) => table(columns, chunks(list, columns.length));
  const scanned = (columns) => ([, list]) => listed(columns)(list);
  // By type: the command for the size, what it counts, the command for the first n elements, and their view.
  const VALUES = {
    string: ["STRLEN", "bytes", () => ["GETRANGE", 0, STRING_BYTES], (string) => views.reply(string.beginning ?? string)],
    hash: ["HLEN", "fields", (n) => ["HSCAN", 0, "COUNT", n], scanned(["field", "value"])],
    list: ["LLEN", "elements", (n) => ["LRANGE", 0, n - 1], (list) => table(["index", "element"], list.map((one, at) => [at, one]))],
    set: ["SCARD", "members", (n) => ["SSCAN", 0, "COUNT", n], scanned(["member"])],
    zset: ["ZCARD", "members", (n) => ["ZRANGE", 0, n - 1, "WITHSCORES"], listed(["member", "score"])],
    stream: ["XLEN", "entries, the newest first", (n) => ["XREVRANGE", "+", "-", "COUNT", n], (list) => table(["id", "fields"], list)],
    vectorset: ["VCARD", "vectors", (n) => ["VRANGE", "-", "+", n], listed(["element"])],
    "MBbloom--": ["BF.CARD", "items", () => ["BF.INFO"], listed(["property", "value"])],
    "ReJSON-RL": ["MEMORY USAGE", "bytes in storage", () => ["JSON.GET"], (json) => [made("pre", "", indented(plain(json)))]],
    "TSDB-TYPE": ["TS.INFO", "samples, the newest first", (n) => ["TS.REVRANGE", "-", "+", "COUNT", 10 * n], samples],
  };

  /** The size and the first elements of a value; fewer elements if they are too large for one reply. */
  async function firstPart(key, type, count = PAGE) {
    const [measure, , command] = VALUES[type];
    const [name, ...rest] = command(count);
    const cut = type === "string" || type === "ReJSON-RL" ? STRING_BYTES : CELL_BYTES;
    try {
      return await must([[...measure.split(" "), key], [name, key, ...rest.map(String)]], { cut });
    } catch (error) {
      if (count === 1 || !(error.status === 413 || /output_bytes_max/.test(error.message))) throw error;
      return firstPart(key, type, Math.ceil(count / 10));
    }
  }

  async function value(key) {
    const [type, ttl] = await must([["TYPE", key], ["TTL", key]]);
    const title = made("h3", "", text(key));
    if (type === "graphdata") return [title, remark(`graph · at most ${GRAPH_NODES} nodes and ${PAGE} of their relationships are shown`), ...(await cypher(GRAPH_SAMPLE, key))];
    if (!VALUES[type]) return [title, remark("The key no longer exists.")];
    const [, unit, , view] = VALUES[type];
    const [measured, part] = await firstPart(key, type);
    const size = Array.isArray(measured) ? measured[measured.indexOf("totalSamples") + 1] : measured;
    const elements = view(part);
    const shown = type === "string" ? STRING_BYTES : type === "MBbloom--" ? size : (elements.find((one) => one.className === "rows")?.querySelector("tbody").rows.length ?? size);
    const facts = [TYPE_NAMES[type] ?? type, `${size} ${unit}`, ttl < 0 ? "no expiry" : `expires in ${ttl} s`];
    return [title, remark([...facts, ...(size > shown ? [`${shown} are shown`] : [])].join(" · ")), ...elements];
  }

  function entry(name, kind, open) {
    const button = made("button", "", made("span", "", name), made("small", "", kind));
    button.type = "button";
    button.onclick = () => show(open).then(() => byId("result").scrollIntoView({ block: "nearest" }));
    return made("li", "", button);
  }

  /** The keys that the user may read, with their types. TTL needs the permission to read, and TYPE only any permission. */
  async function readable(keys) {
    const replies = [];
    for (let at = 0; at < keys.length; at += 500) replies.push(...(await send(keys.slice(at, at + 500).flatMap((key) => [["TYPE", key], ["TTL", key]]))));
    const isShown = (reply) => reply !== "none" && !reply.error?.startsWith("NOPERM");
    return chunks(replies, 2).flatMap(([type, ttl], at) => (isShown(type) && isShown(ttl) ? [{ key: keys[at], type: type.error ? "unavailable" : type }] : []));
  }

  /** Adds a page to the list of keys. A text without wildcards finds the names that contain it. */
  async function moreKeys() {
    const [own, page] = [scan, []];
    const { pattern, type, seen } = own;
    const isFirst = own.cursor === "0";
    const options = ["MATCH", /[*?[\\]/.test(pattern) ? pattern : `*${pattern}*`.replace("**", "*"), ...(type ? ["TYPE", type] : [])];
    const unseen = (keys) => keys.filter((key) => seen.size < seen.add(JSON.stringify(key)).size);
    byId("more").hidden = true;
    const exact = pattern && isFirst ? (await readable(unseen([pattern]))).filter((found) => !type || type === found.type) : [];
    for (let scans = 0; own === scan && own.cursor !== null && page.length < PAGE && scans < SCANS_MAX; scans++) {
      const [[cursor, keys]] = await must([["SCAN", own.cursor, "COUNT", String(scans ? 900 - page.length : PAGE), ...options]]);
      own.cursor = cursor === "0" ? null : cursor;
      page.push(...(await readable(unseen(keys))));
    }
    if (own !== scan) return;
    page.sort((a, b) => text(a.key).localeCompare(text(b.key), "en", { numeric: true }));
    if (isFirst) byId("keys").replaceChildren();
    byId("keys").append(...[...exact, ...page].map(({ key, type }) => entry(text(key), TYPE_NAMES[type] ?? type, () => value(key))));
    byId("found").textContent = `${counted(byId("keys").children.length, "key")}${own.cursor === null ? "" : " so far"}`;
    byId("more").hidden = own.cursor === null;
  }

  /** The old list stays until the new one has come. */
  function findKeys() {
    scan = { cursor: "0", seen: new Set(), pattern: byId("pattern").value, type: byId("type").value };
    return moreKeys();
  }

  function clearKeys() {
    for (const id of ["keys", "found"]) byId(id).replaceChildren();
  }

  // ---- declarations and slow commands ----

  /** Returns a query's result, and puts the query into the box unless that holds a draft. */
  async function example(language, source, work, graph = byId("graph").value) {
    const draft = byId("text").value;
    if (draft.trim() && draft !== lastExample) return [made("h3", "", source), ...(await work(source, graph))];
    choose(language);
    byId("text").value = lastExample = source;
    byId("graph").value = graph;
    return work(source, graph);
  }

  const quoted = (name) => `"${name.replaceAll("\\", "\\\\").replaceAll('"', '\\"')}"`;
  // The kind, the command that lists them, and what a click shows.
  const DECLARED = [
    ["index", ["FT._LIST"], (name) => example("Commands", `FT.SEARCH ${quoted(name)} * LIMIT 0 10`, commands)],
    ["graph", ["GRAPH.LIST"], (name) => example("Cypher", EXAMPLES.Cypher, cypher, name)],
    ["dataset", ["SMEMBERS", "array:datasets"], (name) => example("Commands", `ARRAY.INFO ${quoted(name)}`, commands)],
  ];

  /** What the user may not list is left out. */
  async function declarations(isCurrent) {
    const [tables, ...lists] = await send([["SQL", "SHOW TABLES"], ...DECLARED.map(([, command]) => command)], { db: 0 });
    if (!isCurrent()) return;
    const names = (reply) => (Array.isArray(reply) ? reply.map(plain).sort() : []);
    const select = (name) => example("SQL", `SELECT * FROM "${name.replaceAll('"', '""')}" LIMIT 100`, sql);
    const entries = names(Array.isArray(tables) && tables.slice(1).flat()).map((name) => entry(text(name), "table", () => select(name)));
    DECLARED.forEach(([kind, , open], at) => entries.push(...names(lists[at]).map((name) => entry(text(name), kind, () => open(name)))));
    byId("declared").replaceChildren(...(entries.length ? entries : [made("li", "soft", "No tables, indexes, graphs or datasets.")]));
  }

  async function slowCommands(isCurrent) {
    const [log] = await send([["SLOWLOG", "GET", "20"]]);
    if (!isCurrent()) return;
    const row = ([, seconds, us, command, client]) => [views.utc(1000 * seconds), `${(us / 1000).toFixed(1)} ms`, { shown: command.map((word) => text(word)).join(" ") }, client];
    const shown = log.length ? table(["time (UTC)", "duration", "command", "client"], log.map(row)) : [remark(log.error ?? "None on this node.")];
    byId("slow").replaceChildren(...shown);
  }

  // ---- start ----

  async function guarded(...steps) {
    byId("refused").hidden = true;
    try {
      for (const step of steps) await step();
    } catch (error) {
      byId("refused").textContent = error.message;
      byId("refused").hidden = false;
    }
  }

  /** The SQL process may be slow to start, so one listing runs at a time, and only for the newest login. */
  function sideLists() {
    const own = login;
    const done = listing.then(async () => {
      for (const step of [slowCommands, declarations]) if (own === login) await step(() => own === login);
    });
    listing = done.catch(() => {});
    return done;
  }

  /** Shows who runs the commands, and nothing that the previous user has seen. */
  function actAs(user) {
    login = user;
    byId("acting").textContent = user.user ? `Logged in as ${user.user}` : "Not logged in: acting as default";
    byId("logout").hidden = !user.user;
    byId("login").hidden = Boolean(user.user);
    scan = null;
    clearResult();
    clearKeys();
    for (const id of ["declared", "slow"]) byId(id).replaceChildren();
  }

  function logIn(event) {
    event.preventDefault();
    const user = { user: byId("user").value || "default", password: byId("password").value };
    byId("login").reset();
    actAs(user);
    const check = () => send([], { db: 0 }).catch((error) => (login === user && actAs({}), Promise.reject(error)));
    guarded(check, findKeys, sideLists);
  }

  function logOut() {
    for (const id of ["text", "graph", "pattern"]) byId(id).value = "";
    actAs({});
    guarded(findKeys, sideLists);
  }

  byId("db").append(...Array.from({ length: 16 }, (_, db) => new Option(`db ${db}`, db)));
  byId("type").append(new Option("any type", ""), ...TYPES.map((type) => new Option(TYPE_NAMES[type] ?? type, type)));
  byId("login").onsubmit = logIn;
  byId("logout").onclick = logOut;
  byId("db").onchange = () => (clearResult(), clearKeys(), guarded(findKeys));
  byId("filter").onsubmit = (event) => (event.preventDefault(), clearKeys(), guarded(findKeys));
  byId("more").onclick = () => guarded(moreKeys);
  byId("language").onchange = () => choose(byId("language").value);
  byId("ask").onsubmit = byId("run").onclick = run;
  byId("text").onkeydown = (event) => (event.key === "Enter" && (event.ctrlKey || event.metaKey) ? run(event) : undefined);
  choose("Commands");
  logOut();
})();
