// TypeORM synchronizes and queries a schema. The PG… variables name the server.
const { DataSource, EntitySchema, ILike } = require("typeorm");
const step = require("./steps");

const id = { type: "int", primary: true, generated: true };
const start = (more) => new DataSource({ type: "postgres", entities: [
  new EntitySchema({ name: "band", relations: { songs: { type: "one-to-many", target: "song", inverseSide: "band", cascade: true } },
    columns: { id, name: { type: "varchar", unique: true }, style: { type: "enum", enum: ["rock", "folk"], default: "rock" },
      made: { type: "timestamp", createDate: true, select: false } } }),
  new EntitySchema({ name: "song", relations: { band: { type: "many-to-one", target: "band", onDelete: "CASCADE" } },
    columns: { id, title: { type: "varchar", length: 40, default: "none" }, ...more }, indices: [{ columns: ["title"] }] }),
] }).initialize();

async function main() {
  const [db, later] = [await start(), await start({ seconds: { type: "int", default: 0 } })];
  const pending = async (db) => (await db.driver.createSchemaBuilder().log()).upQueries.map((one) => one.query);
  const bands = db.getRepository("band");
  await step("create", () => db.synchronize());
  await step("second start", () => pending(db));
  await step("save", async () => (await bands.save({ name: "Oak", songs: [{ title: "One" }, { title: "Two" }] })).songs);
  await step("page", () => bands.findAndCount({ where: { name: ILike("o%") }, relations: { songs: true }, order: { songs: { id: "ASC" } }, take: 5 }));
  await step("upsert", async () => (await bands.upsert({ name: "Oak", style: "folk" }, ["name"])).identifiers);
  await step("migrate", async () => [await pending(later), await later.synchronize(), await pending(later)]);
  await step("cascade", async () => [await bands.delete(1), await later.getRepository("song").count()]);
  await step("save 1,000", async () => (await bands.save(Array.from({ length: 1000 }, (_, n) => ({ name: `n${n}` })))).map((one) => one.id));
  await step("drop", () => db.dropDatabase());
  await Promise.all([db.destroy(), later.destroy()]);
}

main();
