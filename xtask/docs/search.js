// Runs the search worker of a built site, and prints the hits of each query as JSON.
// Usage: node search.js SITE QUERY...
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

// The types of the messages between a page of Material for MkDocs and its search worker.
const SETUP = 0;
const QUERY = 2;

async function main(site, ...queries) {
  const workers = path.join(site, "assets/javascripts/workers");
  const script = fs.readdirSync(workers).find((name) => /^search\..*\.js$/.test(name));
  let listener, reply;
  const worker = {
    console,
    addEventListener: (_, added) => (listener = added),
    postMessage: (message) => reply(message.data),
  };
  worker.self = worker;
  const context = vm.createContext(worker);
  vm.runInContext(fs.readFileSync(path.join(workers, script), "utf8"), context);
  const send = (type, data) =>
    new Promise((resolve, reject) => {
      reply = resolve;
      listener({ data: { type, data } }).catch(reject);
    });

  const index = JSON.parse(fs.readFileSync(path.join(site, "search/search_index.json"), "utf8"));
  await send(SETUP, { ...index, options: { suggest: false } });
  const hits = {};
  for (const query of queries) {
    // Hits are grouped by page, the best page first and its best section first.
    const { items } = await send(QUERY, query);
    hits[query] = items.map(([best]) => ({ location: best.location, score: best.score }));
  }
  console.log(JSON.stringify(hits));
}

main(...process.argv.slice(2));
