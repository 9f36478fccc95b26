// Writes through ioredis as an application does, and says how each write went.
const Redis = require("ioredis");

const [name, password, ...addresses] = process.argv.slice(2);
const sentinels = addresses.map((a) => ({ host: a.split(":")[0], port: Number(a.split(":")[1]) }));
const primary = new Redis({
  name,
  sentinels,
  password,
  failoverDetector: true, // or it waits for a host that is lost as long as TCP does
  connectTimeout: 1000,
  sentinelRetryStrategy: () => 50,
  retryStrategy: () => 50,
});
primary.on("error", (err) => console.log("connection:", err.message));

async function write() {
  for (;;) {
    try {
      await primary.set("ioredis", "1");
      console.log("ok");
    } catch (err) {
      console.log(err.name, err.message);
    }
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}
write();
