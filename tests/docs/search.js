// Runs the search of a built site without a browser, and prints each query's first page as JSON.
// Usage: node search.js SITE QUERY...
const fs = require("fs");
const path = require("path");
const vm = require("vm");

const [site, ...queries] = process.argv.slice(2);
const page = vm.createContext({
  URLSearchParams,
  SPHINX_HIGHLIGHT_ENABLED: false,
  location: { search: "" },
  document: { getElementById: () => null },
  _ready: () => {},
  _: (text) => text,
});
page.window = page;
for (const script of ["_static/searchtools.js", "_static/language_data.js", "searchindex.js"]) {
  vm.runInContext(fs.readFileSync(path.join(site, script), "utf8"), page);
}
const search = vm.runInContext("Search", page);

function firstPage(query) {
  page.location.search = `?${new URLSearchParams({ q: query })}`;
  const results = search._performSearch(...search._parseQuery(query));
  return results.at(-1)?.[0] ?? null; // The page shows the results from last to first.
}

console.log(JSON.stringify(Object.fromEntries(queries.map((query) => [query, firstPage(query)]))));
