// node use.cjs PORT…: uses the node at each port as a program with FalkorDB's JavaScript client does.

const assert = require("node:assert/strict");
const { FalkorDB } = require("falkordb");

async function use(port) {
  const db = await FalkorDB.connect({ socket: { host: "127.0.0.1", port } });
  const graph = db.selectGraph("riders");
  const made = await graph.query(
    "UNWIND $riders AS rider MERGE (t:Team {name: rider.team}) CREATE (:Rider {name: rider.name})-[:RIDES {since: 2020}]->(t)",
    { params: { riders: [{ name: 'Val "46"', team: "Yamaha" }, { name: "Dani", team: "Honda" }, { name: "Marc", team: "Honda" }] } },
  );
  assert.equal(made.stats.nodesCreated, 5);
  await graph.createNodeRangeIndex("Team", "name");

  const text = "MATCH p = (r:Rider)-[e]->(:Team {name: $team}) RETURN r, e, p, {list: [1.5, true, null]} AS map";
  const { data } = await graph.roQuery(text, { params: { team: "Yamaha" } });
  assert.equal(data.length, 1);
  const [{ r, e, p, map }] = data;
  assert.deepEqual([r.labels, { ...r.properties }], [["Rider"], { name: 'Val "46"' }]);
  assert.deepEqual([e.relationshipType, e.sourceId, e.properties.since], ["RIDES", r.id, 2020]);
  assert.deepEqual([p.nodes.length, p.edges.length, map.list], [2, 1, [1.5, true, null]]);

  assert.ok((await graph.explain("MATCH (t:Team {name: 'Honda'}) RETURN t")).toString().includes("Index Scan"));
  await assert.rejects(graph.roQuery("CREATE ()"), /read-only/);
  assert.ok((await db.list()).includes("riders"));

  // Another client replaces the graph, so the names that this one has cached are wrong.
  const other = await FalkorDB.connect({ socket: { host: "127.0.0.1", port } });
  await other.selectGraph("riders").delete();
  await other.selectGraph("riders").query("CREATE (:Horse {age: 3})");
  await other.close();
  const [{ h }] = (await graph.query("MATCH (h) SET h.age = h.age + 1 RETURN h")).data;
  assert.deepEqual([h.labels, { ...h.properties }], [["Horse"], { age: 4 }]);
  await graph.delete();
  await db.close();
}

(async () => {
  for (const port of process.argv.slice(2)) await use(Number(port));
})().catch((error) => {
  console.error(error);
  process.exit(1);
});
