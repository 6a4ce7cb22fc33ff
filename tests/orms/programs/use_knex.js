// Knex migrates and queries a schema. The PG… variables name the server.
const step = require("./steps");
const db = require("knex")({ client: "pg", connection: {}, log: { warn() {}, error() {} } });

const change = (db) => db.schema.alterTable("pets", (table) => {
  table.string("name", 60).notNullable().alter();
  table.integer("legs").alter();
  table.boolean("tame").defaultTo(true);
}).renameTable("pets", "animals");
const migrations = {
  create: {
    up: (db) => db.schema.createTable("keepers", (table) => {
      table.increments();
      table.string("email").unique();
      table.enu("shift", ["early", "late"]);
      table.jsonb("notes");
      table.timestamps(true, true);
    }).createTable("pets", (table) => {
      table.bigIncrements();
      table.string("name", 20).index();
      table.string("legs");
      table.integer("keeper").references("keepers.id").onDelete("CASCADE");
    }),
    down: (db) => db.schema.dropTable("pets").dropTable("keepers"),
  },
  fail: { up: (db) => change(db).raw("SELECT 1 / 0"), down() {} },
  change: { up: change, down: (db) => db.schema.renameTable("animals", "pets") },
};
const only = (...names) => ({
  migrationSource: { getMigrations: async () => names, getMigrationName: (name) => name, getMigration: (name) => migrations[name] },
});

async function main() {
  const columns = async (table) => Object.entries(await db(table).columnInfo()).sort();
  await step("create", () => db.migrate.latest(only("create")));
  await step("second start", () => db.migrate.latest(only("create")));
  await step("insert", () => db("keepers").insert([{ email: "a", notes: { keys: 2 } }, { email: "b", shift: "late" }], "id"));
  await step("insert children", () => db("pets").insert([{ name: "Rex", legs: "4", keeper: 1 }, { name: "Kea", legs: "2", keeper: 2 }], "*"));
  await step("merge", () => db("keepers").insert({ email: "a", shift: "early" }, ["id", "shift"]).onConflict("email").merge());
  await step("group", () => db("keepers").join("pets", "keeper", "keepers.id").select("email").count().groupBy("keepers.id").orderBy("email"));
  await step("json", () => db("keepers").whereJsonSupersetOf("notes", { keys: 2 }).pluck("email"));
  const emails = Array.from({ length: 1000 }, (_, n) => `n${n}`);
  await step("insert 1,000", () => db("keepers").insert(emails.map((email) => ({ email })), "id"));
  await step("delete 1,000", () => db("keepers").whereIn("email", emails).del());
  await step("failed migration", () => db.migrate.latest(only("create", "fail")).catch((error) => error.code));
  await step("columns after the failure", () => columns("pets"));
  await step("migrate", () => db.migrate.latest(only("create", "change")));
  await step("columns after the migration", () => columns("animals"));
  await step("cascade", async () => [await db("keepers").where("id", 2).del(), await db("animals")]);
  await step("migrate back", () => db.migrate.rollback(only("create", "change"), true));
  await db.destroy();
}

main();
