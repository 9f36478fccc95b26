// Usage: write.js DRIVER SETTINGS. Writes as an application does, and prints each result.
// SETTINGS is a URL, or the manual's code for Redis. No timeout is added to them.
const [driver, settings] = process.argv.slice(2);

async function open() {
  if (driver === "node-postgres") {
    const pool = new (require("pg").Pool)({ connectionString: settings });
    pool.on("error", (err) => console.log("idle connection:", err.message));
    return (n) => pool.query({ name: "insert", text: "insert into kept values ($1, $2)", values: [n, driver] });
  }
  const AsyncFunction = open.constructor;
  const primary = await AsyncFunction("require", "console", settings + "\nreturn primary;")(require, { error() {} });
  return () => primary.set(driver, "1");
}

open().then(async (write) => {
  for (let n = 1; ; ) {
    try {
      await write(n);
      n++;
      console.log("ok");
    } catch (err) {
      console.log(err.name, err.message);
    }
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
});
