// The admin page: asks for the status document every few seconds while somebody looks, and shows it.
// Whatever the document says is set as text, never as markup; the page's policy forbids the browser anything else.
"use strict";
(() => {
  const POLL_MS = 2000;
  const PATIENCE_MS = 5000;
  const POINTS_MAX = 90; // of the line in a tile: three minutes
  const POINTS_MIN = 10; // with fewer it begins further to the right
  const MANY_GROUPS = 64;
  const BUSIEST_SHOWN = 5;
  const EVENTS_SHOWN = 12;
  const HEAT_FROM = [0.05, 10, 100, 1000, 10000]; // per second; below the first a group is idle

  const byId = (id) => document.getElementById(id);
  const history = new Map(); // the name of a tile: its last values
  let earlier = null; // the document before this one, for what only the page compares
  let chosen = null; // the node and group that were chosen in the map
  let answeredAt = 0;
  let timer = 0;

  // ---- numbers as people read them ----

  function count(value) {
    if (value === null || value === undefined) return "–";
    for (const [size, unit] of [[1e9, "G"], [1e6, "M"], [1e4, "k"]])
      if (value >= size) return short(value / (unit === "k" ? 1e3 : size)) + " " + unit;
    return value >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString("en") : value.toFixed(1);
  }
  const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
  const short = (value) => (value >= 100 ? value.toFixed(0) : value >= 10 ? value.toFixed(1) : value.toFixed(2));

  function bytes(value) {
    if (value === null || value === undefined) return "–";
    const units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let at = 0;
    while (value >= 1024 && at < units.length - 1) (value /= 1024), at++;
    return (at ? short(value) : value.toFixed(0)) + " " + units[at];
  }

  function time(us) {
    if (!us) return "–";
    return us < 1000 ? `${Math.round(us)} µs` : us < 1e6 ? `${short(us / 1000)} ms` : `${short(us / 1e6)} s`;
  }

  function span(seconds) {
    const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
    const first = parts.findIndex(([size]) => seconds >= size);
    if (first < 0) return "0 s";
    const [size, unit] = parts[first];
    const rest = parts[first + 1] && Math.floor((seconds % size) / parts[first + 1][0]);
    return `${Math.floor(seconds / size)} ${unit}` + (rest ? ` ${rest} ${parts[first + 1][1]}` : "");
  }

  // ---- elements: made once, then only changed where the text is another ----

  function made(tag, name, ...children) {
    const element = document.createElement(tag);
    if (name) element.className = name;
    element.append(...children);
    return element;
  }

  function say(element, text) {
    if (element.textContent !== text) element.textContent = text;
  }

  function name(element, classes) {
    if (element.className !== classes) element.className = classes;
  }

  /** The element's children, as many as wanted; `make` gives a new one. */
  function children(element, wanted, make) {
    while (element.children.length > wanted) element.lastElementChild.remove();
    while (element.children.length < wanted) element.append(make());
    return element.children;
  }

  /** A row is a list of texts; [text, true] is one to look at. */
  function table(element, columns, rows) {
    if (!element.tHead) {
      const head = element.createTHead().insertRow();
      for (const column of columns) head.append(made("th", "", column));
      element.createTBody();
    }
    const shown = children(element.tBodies[0], rows.length, () => {
      const row = made("tr");
      for (const column of columns) row.insertCell().dataset.label = column;
      return row;
    });
    rows.forEach((row, y) =>
      row.forEach((cell, x) => {
        const [text, bad] = Array.isArray(cell) ? cell : [cell, false];
        say(shown[y].cells[x], text);
        name(shown[y].cells[x], bad ? "bad" : "");
      }),
    );
  }

  // ---- the parts of the page ----

  function heading(now) {
    const self = now.nodes.find((node) => node.here);
    const which = self ? `node ${self.number} of ${now.nodes.length}` : "single node";
    const warned = now.warnings.length > 0;
    say(byId("state"), !now.ready ? "NOT READY" : warned ? "ready, with warnings" : "ready");
    name(byId("state"), !now.ready ? "pill bad" : warned ? "pill warn" : "pill good");
    document.title = `${now.ready ? "" : "NOT READY: "}nodedb-node ${now.clients_host}:${now.clients_port}`;
    const parts = [which, `clients ${now.clients_host}:${now.clients_port}`, `up ${span(now.uptime_seconds)}`];
    parts.push(`version ${now.version}`, `id ${now.node_id.slice(0, 12)}`, `data ${now.data_dir}`);
    say(byId("who"), parts.join(" · "));
    const commands = now.connect_commands.map((line) => line.replace(/ -h (0\.0\.0\.0|::) /, ` -h ${location.hostname.replace(/[[\]]/g, "")} `));
    const shown = children(byId("connect"), commands.length, () => made("code"));
    commands.forEach((line, at) => say(shown[at], line));
    const covered = now.interval_seconds && Math.round(now.interval_seconds);
    say(byId("interval"), covered ? `Rates and latencies of the last ${covered} s; latencies are upper bounds.` : "");
  }

  const isDown = (node) => node.liveness === "dead" || isUnreachable(node);
  const led = (node) => (isDown(node) ? 0 : node.led); // followers remember a leader until they have another

  /** What clients can do now. A group is served if a running node knows a leader of it that runs too. */
  function service(now) {
    const running = now.nodes.filter((node) => !isDown(node));
    const runsHere = (replica) => now.processes.some((one) => one.name === `worker-${replica.worker}` && one.state === "ready");
    const replicas = [...now.replicas.filter(runsHere), ...running.flatMap((node) => (!node.here && node.report?.replicas) || [])];
    const isLed = (replica) => replica.role === "leader" || running.some((node) => node.number === replica.leader);
    const served = new Set(replicas.filter((replica) => isLed(replica) && !replica.reason?.startsWith("halted")).map((replica) => replica.group)).size;
    if (!served) return ["No keys are served through this node.", true];
    if (served < now.groups) return [`Some keys are not served: those of ${now.groups - served} of ${now.groups} groups.`, true];
    if (now.limited_by.name === "disk_space") return ["All keys can be read, but this node has no disk space for writes.", true];
    return [now.mirror.role === "mirror" ? "Clients of this mirror cannot write." : "All keys are served.", false];
  }

  function notes(now) {
    const found = [...now.reasons, ...now.warnings].map((reason) => [reason, true]);
    if (found.length) found.unshift(service(now));
    if (now.nodes.length > 2 && now.nodes_to_lose === 0) found.push(["No further node may fail, or some keys cannot be written.", true]);
    if (now.limited_by.name !== "none") found.push([`Limited by ${now.limited_by.name}: ${now.limited_by.detail}`, false]);
    for (const text of now.fallbacks) found.push([`Fallback: ${text}.`, false]);
    if (now.peers.insecure) found.push(["Peers are not authenticated: anyone can act as a node.", false]);
    if (now.archive.state !== "off") {
      const reach = now.archive.until_ms ? `, complete up to ${Math.round(now.archive.lag_ms / 1000)} s ago` : "";
      found.push([`The archive at ${now.archive.url} is ${now.archive.state}${reach}. ${now.archive.problem}`, now.archive.state === "failing"]);
    }
    const mirrors = now.mirror.role === "mirror" ? [{ ...now.mirror, name: "This mirror" }] : now.mirror.mirrors.map((one) => ({ ...one, name: `Mirror ${one.name}` }));
    for (const one of mirrors) {
      const lag = one.lag_ms === null ? "" : `, with a lag of ${(one.lag_ms / 1000).toFixed(1)} s`;
      found.push([`${one.name} is ${one.state}${lag}. ${one.problem || ""}`, one.state !== "following" && one.state !== "copying"]);
    }
    if (now.paused) found.push(["Balancing is paused: nodedb-node placement resume starts it again.", false]);
    for (const move of now.moves) if (move.blocked) found.push([`The move of group ${move.group} is blocked: ${move.blocked}`, true]);
    const shown = children(byId("notes"), found.length, () => made("p"));
    found.forEach(([text, bad], at) => {
      say(shown[at], text);
      name(shown[at], bad ? "note bad" : "note");
    });
  }

  const sum = (list, value) => list.reduce((total, one) => total + (value(one) || 0), 0);
  const most = (list, value) => list.reduce((highest, one) => Math.max(highest, value(one) || 0), 0);

  const everyProcess = (now) => [...now.processes, ...now.sidecars.map((one) => ({ state: "ready", restarts: null, ...one }))];

  function tiles(now) {
    const workers = now.workers;
    const recent = workers.map((worker) => worker.recent).filter(Boolean);
    const rate = sum(workers, (worker) => worker.commands_per_second);
    const memory = sum(everyProcess(now), (process) => process.pss_bytes);
    const slowest = most(recent, (one) => one.command_us_p99);
    const sync = most(recent, (one) => one.wal_sync_us_p99);
    const log = sum(recent, (one) => one.log_bytes_per_second);
    const clients = sum(workers, (worker) => worker.connections);
    const writes = sum(recent, (one) => one.writes_per_second);
    const errors = sum(recent, (one) => one.errors_per_second);
    const cpu = sum(everyProcess(now), (process) => load(process));
    const keys = sum(workers, (worker) => worker.rows);
    const figures = [
      ["commands/s", count(rate), errors ? `${count(errors)} errors/s` : `${count(writes)} writes/s`, rate],
      ["latency p99", time(slowest), `p50 ${time(most(recent, (one) => one.command_us_p50))}`, slowest],
      ["log sync p99", time(sync), `log ${bytes(log)}/s`, sync],
      ["clients", count(clients), `at ${counted(workers.length, "worker")}`, clients],
      ["keys", count(keys), now.nodes.length ? "on this node" : "in all databases", keys],
      ["memory", bytes(memory), "of all processes", memory],
      ["CPU", earlier ? `${cpu.toFixed(0)} %` : "–", "of one core", earlier && cpu],
      ["disk free", bytes(now.disk_free_bytes), `of ${bytes(now.disk_size_bytes)}`, now.disk_free_bytes],
    ];
    const shown = children(byId("tiles"), figures.length, () => {
      const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
      svg.setAttribute("viewBox", `0 0 ${POINTS_MAX - 1} 24`);
      svg.setAttribute("preserveAspectRatio", "none");
      svg.setAttribute("aria-hidden", "true");
      svg.append(document.createElementNS(svg.namespaceURI, "path"));
      return made("div", "card tile", made("span"), made("b"), made("span"), svg);
    });
    figures.forEach(([title, value, detail, point], at) => {
      const [label, figure, more, svg] = shown[at].children;
      say(label, title);
      say(figure, value);
      say(more, detail);
      svg.firstChild.setAttribute("d", line(title, point));
    });
  }

  /** The tile's values until now as a path, the newest at the right. */
  function line(title, point) {
    const points = history.get(title) || [];
    history.set(title, points);
    if (typeof point === "number") points.push(point);
    if (points.length > POINTS_MAX) points.shift();
    const top = Math.max(...points, 1e-9) * 1.1;
    const step = (POINTS_MAX - 1) / Math.max(points.length - 1, POINTS_MIN);
    const x = (at) => (POINTS_MAX - 1 - (points.length - 1 - at) * step).toFixed(1);
    return points.map((value, at) => `${at ? "L" : "M"}${x(at)} ${(23 - (22 * value) / top).toFixed(1)}`).join("");
  }

  /** Percent of a core that the process used since the document before. */
  function load(process) {
    const before = earlier && everyProcess(earlier).find((one) => one.pid === process.pid);
    const seconds = earlier ? answeredAt - earlier.answeredAt : 0;
    if (!before || process.cpu_seconds === null || seconds <= 0) return null;
    return Math.max(0, (100 * (process.cpu_seconds - before.cpu_seconds)) / (seconds / 1000));
  }

  const heat = (rate) => HEAT_FROM.filter((from) => rate >= from).length;

  function legend(several) {
    if (byId("legend").firstChild) return;
    const key = (style, text) => [made("span", "", made("i", style), text)];
    byId("legend").append(
      "Commands per second:",
      ...["idle", "to 10", "to 100", "to 1,000", "to 10,000", "more"].flatMap((text, at) => key(`cell h${at}`, text)),
      ...key("cell stuck", several ? "stuck or unreachable" : "stuck"),
      ...(several ? [...key("cell follows", "follower"), ". For other nodes: log entries per second."] : []),
    );
  }

  function map(now) {
    const own = { number: 0, here: true, clients: `${now.clients_host}:${now.clients_port}`, led: 0, behind: null };
    const nodes = now.nodes.length ? now.nodes : [own];
    legend(nodes.length > 1);
    const shown = children(byId("map"), nodes.length, () =>
      made("div", "node", made("div", "", made("strong"), made("span")), made("div", "workers")),
    );
    name(byId("map"), now.groups > MANY_GROUPS ? "many" : "");
    nodes.forEach((node, at) => {
      const [title, workers] = shown[at].children;
      say(title.firstChild, node.number ? `Node ${node.number}${node.here ? " (this)" : ""}` : "This node");
      say(title.lastChild, about(node, now));
      const held = replicasOf(node, now);
      const blocks = children(workers, held.length, () => made("div", "worker", made("small"), made("div", "cells")));
      held.forEach((replicas, worker) => {
        const rate = sum(replicas, (replica) => busy(replica, node, now));
        say(blocks[worker].firstChild, `worker ${worker} · ${count(rate)}/s`);
        cells(blocks[worker].lastChild, replicas, node, now);
      });
    });
    const node = chosen && nodes.find((one) => one.number === chosen.node);
    const picked = node && replicasOf(node, now).flat().find((replica) => replica.group === chosen.group);
    if (picked) say(byId("picked"), details(picked, node, now));
  }

  // The node's replicas, by worker. The rates of another node are known only for groups that this node has too.
  function replicasOf(node, now) {
    if (node.here) return now.workers.map(({ worker }) => now.replicas.filter((replica) => replica.worker === worker));
    const find = (replicas, group) => replicas?.find((replica) => replica.group === group);
    const known = (group) => ({ term: 0, commit: 0, ...find(now.replicas, group), ...find(node.report?.replicas, group) });
    return node.worker_groups.map((groups, worker) => groups.map((group) => ({ ...known(group), group, worker })));
  }

  function about(node, now) {
    if (!node.number) return `${node.clients} · ${now.groups} groups`;
    const parts = [node.clients, `leads ${counted(led(node), "group")}`];
    if (node.zone) parts.unshift(`zone ${node.zone}`);
    if (node.liveness && node.liveness !== "alive")
      parts.push(`${node.liveness.toUpperCase()} for ${span(node.liveness_seconds)}`);
    if (node.indirect) parts.push("alive, but reached only through other nodes");
    if (node.reached < node.workers)
      parts.push(node.reached ? `${node.reached} of ${node.workers} workers reached` : "UNREACHABLE");
    if (node.behind) parts.push(`${count(node.behind)} entries behind`);
    if (node.report && !node.report.ready) parts.push(`NOT READY: ${node.report.reason}`);
    if (node.report?.commands_per_second != null) parts.push(`${count(node.report.commands_per_second)} commands/s`);
    return parts.join(" · ");
  }

  const leads = (replica, node) => (node.here ? replica.role === "leader" : replica.leader === node.number);

  const isUnreachable = (node) => !node.here && !node.reached && !node.indirect;

  function busy(replica, node) {
    if (!leads(replica, node)) return 0;
    return (node.here ? replica.commands_per_second : replica.entries_per_second) || 0;
  }

  function cells(element, replicas, node, now) {
    const shown = children(element, replicas.length, () => {
      const cell = made("button");
      cell.type = "button";
      return cell;
    });
    replicas.forEach((replica, at) => {
      const cell = shown[at];
      let style = leads(replica, node) ? `cell h${heat(busy(replica, node))}` : "cell follows";
      if ((replica.reason && node.here) || isUnreachable(node)) style = "cell stuck";
      if (chosen && chosen.node === node.number && chosen.group === replica.group) style += " chosen";
      say(cell, String(replica.group));
      name(cell, style);
      cell.title = details(replica, node, now);
      cell.onclick = () => {
        chosen = { node: node.number, group: replica.group };
        map(now);
      };
    });
  }

  function details(replica, node, now) {
    const parts = [`Group ${replica.group} on worker ${replica.worker}`];
    if (leads(replica, node)) parts[0] += " leads here";
    else parts.push(replica.leader ? `led by node ${replica.leader}` : "no leader is known");
    if (leads(replica, node)) parts.push(`${count(busy(replica, node))} ${node.here ? "commands" : "entries"}/s`);
    parts.push(`term ${replica.term}`, `committed ${count(replica.commit)}`);
    if (now.nodes.length && node.here) parts.push(`applied ${count(replica.applied)}`);
    if (replica.reason && node.here) parts.push(replica.reason);
    return parts.join(" · ");
  }

  function processes(now) {
    const columns = ["process", "state", "CPU", "memory", "restarts", "clients", "commands/s", "p50", "p99", "log sync p99", "log", "rows"];
    const rows = everyProcess(now).map((process) => {
      const worker = now.workers.find((one) => `worker-${one.worker}` === process.name);
      const cpu = load(process);
      const row = [process.name, [process.state, process.state !== "ready"], cpu === null ? "–" : `${cpu.toFixed(0)} %`];
      row.push(bytes(process.pss_bytes), [count(process.restarts), process.restarts > 0]);
      if (!worker) return [...row, "", "", "", "", "", "", ""];
      const recent = worker.recent || {};
      row.push(count(worker.connections), count(worker.commands_per_second), time(recent.command_us_p50));
      return [...row, time(recent.command_us_p99), time(recent.wal_sync_us_p99), bytes(worker.wal_bytes), count(worker.rows)];
    });
    table(byId("processes"), columns, rows);
  }

  /** The address of a node's admin page. One that is bound to all addresses is reached at the node's own. */
  function link(node) {
    const bound = node.report.http_host;
    const host = ["", "0.0.0.0", "::"].includes(bound) ? node.clients.replace(/:\d+$/, "") : bound.includes(":") ? `[${bound}]` : bound;
    return `${location.protocol}//${host}:${node.report.http_port}/`;
  }

  function cluster(now) {
    byId("cluster").hidden = !now.nodes.length;
    const figures = (nodes) => {
      const total = (field) => (nodes.some((node) => node.report?.http_port) ? sum(nodes, (node) => node.report?.[field]) : null);
      const rates = [count(total("connections")), count(total("commands_per_second"))];
      return [count(sum(nodes, led)), ...rates, bytes(total("memory_bytes")), bytes(total("disk_free_bytes"))];
    };
    const state = (node) => (node.report ? (node.report.ready ? "ready" : "not ready") : node.liveness === "dead" ? "dead" : "no report");
    const rows = now.nodes.map((node) => [`node ${node.number}`, node.clients, [state(node), !node.report?.ready], ...figures([node])]);
    const ready = now.nodes.filter((node) => node.report?.ready).length;
    rows.push(["total", "", [`${ready} of ${now.nodes.length} ready`, ready < now.nodes.length], ...figures(now.nodes)]);
    table(byId("nodes"), ["node", "address", "state", "groups led", "clients", "commands/s", "rows in memory", "disk free"], rows);
    now.nodes.forEach((node, at) => {
      const cell = byId("nodes").tBodies[0].rows[at].cells[0];
      if (node.here || !node.report?.http_port) return;
      if (!cell.firstElementChild) cell.append(made("a", "", cell.firstChild));
      cell.firstElementChild.href = link(node);
    });
  }

  function events(now) {
    byId("happened").hidden = !now.events.length;
    table(byId("events"), ["time", "event"], now.events.slice(0, EVENTS_SHOWN).map((one) => [new Date(one.time_ms).toLocaleString(), one.text]));
  }

  function followed(one, held) {
    const state = one.reason ? `${one.state}: ${one.reason}` : one.state;
    const row = [one.name, [state, one.state === "full" || one.state === "down"], count(held)];
    return [...row, [count(one.refused), one.refused > 0], bytes(one.bytes), `${one.scanned_percent} %`];
  }

  function indexes(now) {
    byId("search").hidden = !now.indexes.length;
    const rows = now.indexes.map((index) => followed(index, index.documents));
    table(byId("indexes"), ["index", "state", "documents", "refused", "memory", "scanned"], rows);
    byId("sql").hidden = !now.tables.length;
    const others = now.tables.map((one) => followed(one, one.rows));
    table(byId("tables"), ["table", "state", "rows", "refused", "memory", "scanned"], others);
    byId("cypher").hidden = !now.graphs.length;
    const graphs = now.graphs.map((one) => [one.name, count(one.nodes), count(one.edges)]);
    table(byId("graphs"), ["graph", "nodes", "relationships"], graphs);
  }

  function moves(now) {
    byId("moving").hidden = !now.moves.length;
    const rows = now.moves.map((move) => {
      const percent = move.bytes_total ? ` (${Math.floor((100 * move.bytes) / move.bytes_total)} %)` : "";
      const progress = `${bytes(move.bytes)} of ${bytes(move.bytes_total)}${percent}`;
      return [String(move.group), `node ${move.from}`, `node ${move.to}`, move.phase, progress, move.reason, [move.blocked, true]];
    });
    table(byId("moves"), ["group", "from", "to", "phase", "progress", "reason", "blocked"], rows);
  }

  function zones(now) {
    byId("zoned").hidden = !now.nodes.some((node) => node.zone);
    const rows = [...new Set(now.nodes.map((node) => node.zone))].sort().map((zone) => {
      const nodes = now.nodes.filter((node) => node.zone === zone);
      const ready = nodes.filter((node) => node.report?.ready).length;
      const row = [zone || "none", nodes.map((node) => node.number).join(", "), [`${ready} of ${nodes.length}`, ready < nodes.length]];
      return [...row, count(sum(nodes, (node) => node.report?.replicas?.length)), count(sum(nodes, led))];
    });
    table(byId("zones"), ["zone", "nodes", "ready", "replicas", "groups led"], rows);
  }

  function busiest(now) {
    byId("busy").hidden = !now.busiest.length;
    const rows = now.busiest.map((one) => {
      const row = [String(one.vshard), String(one.group), `node ${one.leader}`];
      return [...row, count(one.commands_per_second), `${(100 * one.cores).toFixed(1)} %`, bytes(one.bytes)];
    });
    table(byId("vshards"), ["vShard", "group", "leader", "commands/s", "CPU", "size"], rows);
  }

  function jobs(now) {
    const rows = now.workers.map((worker) => {
      const share = now.dirty_bytes_max ? Math.round((100 * worker.dirty_bytes) / now.dirty_bytes_max) : 0;
      const next = `next at ${bytes(now.dirty_bytes_max)} of changes: ${share} %`;
      return [`checkpoint, worker ${worker.worker}`, count(worker.checkpoints), time(worker.checkpoint_ms_p50 * 1000), next];
    });
    const transfers = sum(now.lanes, (lane) => sum(lane.peers, (peer) => peer.transfers));
    if (now.nodes.length) rows.push(["snapshots to other nodes", "", "", transfers ? `${transfers} under way` : "none under way"]);
    for (const job of now.jobs) {
      const each = job.runs ? time((1e6 * job.seconds) / job.runs) : "–";
      rows.push([job.name, count(job.runs), each, job.errors ? [`${job.errors} failed, most recently: ${job.last_error}`, true] : "no failure"]);
    }
    table(byId("jobs"), ["job", "runs", "time each", "now"], rows);
  }

  const percent = (part, digits = 0) => `${(100 * part).toFixed(digits)} %`;

  function waits(now) {
    const rows = now.workers.map((worker) => {
      const recent = worker.recent || { load: 0, waiting: {} };
      const cores = now.processes.find((one) => one.name === `worker-${worker.worker}`).cores;
      const waiting = Object.entries(recent.waiting).map(([reason, mean]) => `${reason} ${mean}`).join(", ");
      const row = [`worker ${worker.worker}`, cores.length > 1 ? `any of ${cores.length}` : count(cores[0]), percent(recent.load)];
      row.push(time(recent.command_us_p99), [waiting || "–", waiting && now.limited_by.name !== "none"]);
      return [...row, bytes(worker.rows_limit_bytes), bytes(worker.clients_limit_bytes), recent.uses_journal ? "in use" : "–"];
    });
    table(byId("top-workers"), ["worker", "core", "load", "p99", "waiting clients", "limit for rows", "limit for clients", "journal"], rows);
  }

  // ---- the busiest commands, clients and keys: they need a user's login, which stays in this script's memory ----

  let watcher = null; // the login, while the lists are shown

  function setWatcher(login, note) {
    watcher = login;
    say(byId("top-watch"), login ? "Stop" : "Show the busiest");
    say(byId("top-note"), note);
    byId("top-lists").hidden = true;
  }

  async function sample(login) {
    const body = JSON.stringify({ commands: [["LATENCY", "TOP", String(POLL_MS / 2)]], ...login });
    const answer = await fetch("/query", { method: "POST", headers: { "content-type": "application/json" }, body });
    if (answer.status === 429) return; // the console's queries go first
    if (!answer.ok) throw new Error((await answer.text()).trim());
    const [reply] = await answer.json();
    if (reply.error) throw new Error(reply.error);
    if (watcher !== login) return;
    const report = JSON.parse(reply);
    for (const kind of ["command", "client", "key"]) {
      const row = (one) => [one.name, percent(one.time, 1), count(one.calls_per_second), bytes(one.bytes_per_second), one.detail];
      table(byId(`top-${kind}s`), [kind, "time", "calls/s", "bytes/s", "details"], report[`${kind}s`].slice(0, BUSIEST_SHOWN).map(row));
    }
    say(byId("top-note"), [...report.notes, ...(earlier?.nodes.length ? ["a key is counted on the page of the node that leads it"] : [])].join("; "));
    byId("top-lists").hidden = false;
  }

  byId("top-login").addEventListener("submit", async (event) => {
    event.preventDefault();
    if (watcher) return setWatcher(null, "");
    const login = { user: byId("user").value || "default", password: byId("password").value || null };
    setWatcher(login, "measuring…");
    while (watcher === login) {
      if (!document.hidden) await sample(login).catch((error) => watcher === login && setWatcher(null, error.message));
      await new Promise((resolve) => setTimeout(resolve, POLL_MS / 2));
    }
  });

  // ---- asking ----

  async function look() {
    clearTimeout(timer);
    if (document.hidden) return;
    try {
      const answer = await fetch("/status", { cache: "no-store", signal: AbortSignal.timeout(PATIENCE_MS) });
      if (answer.status === 401) throw new Error("it needs the admin token: reload the page");
      if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
      const now = await answer.json();
      answeredAt = performance.now();
      for (const part of [heading, notes, tiles, waits, map, processes, cluster, events, moves, zones, busiest, indexes, jobs]) part(now);
      earlier = now;
      earlier.answeredAt = answeredAt;
      name(document.body, "");
    } catch (error) {
      silent(error);
    }
    clearTimeout(timer);
    timer = setTimeout(look, POLL_MS);
  }

  function silent(error) {
    const since = answeredAt ? ` for ${span((performance.now() - answeredAt) / 1000)}` : "";
    say(byId("state"), `no answer${since}`);
    name(byId("state"), "pill bad");
    name(document.body, "stale");
    const why = error.name === "TimeoutError" ? "nothing was heard in time" : error.message;
    say(children(byId("notes"), 1, () => made("p"))[0], `The node's control process does not answer (${why}). Clients may still be served.`);
    name(byId("notes").firstChild, "note bad");
  }

  document.addEventListener("visibilitychange", look);
  look();
})();
