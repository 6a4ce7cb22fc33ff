// An application of `tools/drill rolling`, with default settings. Arguments: ioredis or bullmq, and the port.
// It writes until its input ends, and prints "ok ID" for each acknowledged write and "error TEXT" for each error.
// BullMQ's worker prints "ran ID" for each job.
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const LOOPS = 4;
const PAUSE_MS = 20;
const connection = { host: "127.0.0.1", port: Number(process.argv[3]) };
const pause = () => new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
const report = (error) => console.log("error", JSON.stringify(String(error)));

function ioredis() {
    const client = new Redis(connection).on("error", report);
    async function write(id) {
        if (id % 2) return client.rpush("ioredis:ids", id);
        const results = await client.multi().rpush("ioredis:ids", id).incr("ioredis:transactions").exec();
        for (const [error] of results) if (error) throw error;
    }
    return { write, close: () => client.quit() };
}

function bullmq() {
    const queue = new Queue("rolling", { connection }).on("error", report);
    const worker = new Worker("rolling", async (job) => console.log("ran", job.data.id), { connection, concurrency: 16 });
    worker.on("error", report).on("failed", (_, error) => report(error));
    async function close() {
        while (await queue.getJobCountByTypes("waiting", "active")) await pause();
        await Promise.all([worker.close(), queue.close()]);
    }
    return { write: (id) => queue.add("job", { id }, { removeOnComplete: true }), close };
}

async function main() {
    const { write, close } = { ioredis, bullmq }[process.argv[2]]();
    let next = 0;
    let ending = false;
    process.stdin.on("end", () => (ending = true)).resume();
    async function work() {
        while (!ending) {
            const id = next++;
            await write(id).then(() => console.log("ok", id), report);
            await pause();
        }
    }
    await Promise.all(Array.from({ length: LOOPS }, work));
    await close();
}

main();
