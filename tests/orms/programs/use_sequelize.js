// Sequelize creates, migrates and queries a schema. The PG… variables name the server.
const { Sequelize, DataTypes: T, Op, fn, col, literal } = require("sequelize");
const step = require("./steps");

function start() {
  const { PGHOST: host, PGPORT: port, PGUSER: username, PGDATABASE: database } = process.env;
  const db = new Sequelize({ dialect: "postgres", host, port, username, database, logging: false });
  const User = db.define("User", {
    name: { type: T.STRING(20), allowNull: false, unique: true },
    rank: { type: T.ENUM("low", "middle", "high"), defaultValue: "low" },
    age: T.INTEGER, cash: T.DECIMAL(10, 2), meta: T.JSONB, born: T.DATEONLY, seen: T.DATE,
    token: { type: T.UUID, defaultValue: T.UUIDV4 },
  }, { paranoid: true, indexes: [{ fields: ["age"] }] });
  const Post = db.define("Post", { title: { type: T.TEXT, comment: "shown" }, views: T.STRING }, { timestamps: false });
  const Tag = db.define("Tag", { label: T.STRING }, { timestamps: false });
  User.hasMany(Post);
  Post.belongsTo(User);
  Post.belongsToMany(Tag, { through: "PostTags" });
  Tag.belongsToMany(Post, { through: "PostTags" });
  return db;
}

async function queries(db) {
  const { User, Post, Tag, PostTags } = db.models;
  const names = async (where, order = ["name"]) => (await User.findAll({ where, order })).map((one) => one.name);
  const ann = { name: "Ann", rank: "high", age: 30, cash: 10.5, meta: { pet: { kind: "cat", legs: 4 } }, born: "1990-05-01",
    seen: new Date(1e12), Posts: [{ title: "One", views: "7" }, { title: "Two", views: "08" }] };
  await step("create with associations", async () => (await User.create(ann, { include: Post })).Posts.length);
  await step("bulk create", async () => (await User.bulkCreate([{ name: "Bob", age: 20 }, { name: "Cy", rank: "middle" }])).map((one) => one.id));
  await step("by key", () => User.findByPk(1, { attributes: { exclude: ["token", "createdAt", "updatedAt"] } }));
  await step("operators", () => names({ [Op.or]: [{ age: { [Op.between]: [25, 35] } }, { name: { [Op.iLike]: "c%" } }] }));
  await step("list and regexp", () => names({ age: [20, 30], name: { [Op.regexp]: "^[AB]" } }));
  await step("times", () => names({ seen: { [Op.gt]: new Date(0) }, createdAt: { [Op.lte]: new Date() } }));
  await step("json path", () => names({ "meta.pet.kind": "cat", meta: { pet: { legs: { [Op.gt]: 2 } } } }));
  await step("json containment", () => names({ meta: { [Op.contains]: { pet: { legs: 4 } } } }));
  await step("enum order", () => names({ rank: { [Op.gt]: "low" } }, [["rank", "DESC"]]));
  await step("many to many", async () => {
    const post = await Post.findOne({ where: { title: "One" } });
    await post.setTags(await Tag.bulkCreate([{ label: "a" }, { label: "b" }]));
    return post.countTags();
  });
  await step("eager page", () => User.findAndCountAll({ attributes: ["id", "name"], limit: 2, distinct: true, order: ["id", [Post, "title"]],
    include: { model: Post, attributes: ["title"], required: true } }));
  await step("group", () => User.findAll({ attributes: ["name", [fn("count", col("Posts.id")), "posts"]],
    include: { model: Post, attributes: [] }, group: "User.id", order: ["name"] }));
  await step("aggregates", async () => [await User.max("age"), await User.sum("cash"), await User.count()]);
  await step("increment", async () => (await User.increment({ cash: 1.25 }, { where: { id: 1 } }))[0][0][0].cash);
  await step("update", () => User.update({ age: literal("age + 1") }, { where: { age: { [Op.ne]: null } } }));
  await step("upsert", async () => (await User.upsert({ name: "Bob", age: 50 }))[0].id);
  await step("find, create, find", async () => (await Tag.findCreateFind({ where: { label: "c" } }))[1]);
  await step("duplicate", () => User.create({ name: "Ann" }).catch((error) => [error.name, error.fields]));
  await step("lock", () => db.transaction(async (transaction) => (await User.findByPk(2, { transaction, lock: true })).age));
  await step("soft delete", async () => [await User.destroy({ where: { id: 3 } }), await names({})]);
  await step("cascade", async () => [await Tag.destroy({ where: { label: "a" } }), await PostTags.count()]);
  await step("set null", async () => [await User.destroy({ where: { id: 1 }, force: true }), await Post.count({ where: { UserId: null } })]);
  const batch = (label) => Array.from({ length: 1000 }, (_, n) => ({ id: 100 + n, label: label + n }));
  const where = { id: batch("").map((one) => one.id) };
  await step("create 1,000", async () => (await Tag.bulkCreate(batch("old"))).length);
  await step("upsert 1,000", async () => (await Tag.bulkCreate(batch("new"), { updateOnDuplicate: ["label"] })).length);
  await step("read 1,000", () => Tag.findAll({ where, order: ["id"] }));
  await step("update 1,000", () => Tag.update({ label: "same" }, { where }));
  await step("delete 1,000", () => Tag.destroy({ where }));
  await step("find or create", async () => (await Tag.findOrCreate({ where: { label: "d" } }))[1]);
}

async function main() {
  const [first, db] = [start(), start()];
  const schema = db.getQueryInterface();
  const columns = async (table) => Object.entries(await schema.describeTable(table)).sort();
  const migrate = async (transaction) => {
    await schema.addColumn("Posts", "state", { type: T.ENUM("draft", "out"), defaultValue: "draft" }, { transaction });
    await schema.changeColumn("Posts", "views", { type: 'INTEGER USING CAST("views" AS INTEGER)' }, { transaction });
    await schema.renameColumn("Posts", "title", "heading", { transaction });
    await schema.addIndex("Posts", ["views"], { transaction });
    await schema.removeColumn("Users", "born", { transaction });
    await schema.renameTable("Posts", "Articles", { transaction });
  };
  await step("create", async () => void (await first.sync()));
  await step("second start", async () => void (await db.sync()));
  await step("columns", () => columns("Users"));
  await queries(db);
  await step("sync with alter", async () => void (await db.sync({ alter: true })));
  await step("failed migration", () => db.transaction(async (transaction) => {
    await migrate(transaction);
    await db.query("SELECT 1 / 0", { transaction });
  }).catch((error) => error.message));
  await step("columns after the failure", () => columns("Posts"));
  await step("migrate", () => db.transaction(migrate));
  await step("columns after the migration", () => columns("Articles"));
  await step("migrated rows", async () => (await db.query('SELECT heading, views, state FROM "Articles" ORDER BY 1'))[0]);
  await step("indexes", () => schema.showIndex("Articles"));
  await step("drop", async () => {
    await schema.dropAllTables();
    await schema.dropAllEnums();
    return schema.showAllTables();
  });
  await Promise.all([first.close(), db.close()]);
}

main();
