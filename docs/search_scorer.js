// Sphinx's search weights, except that a how-to page whose title has the word comes first and design records come last.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, title, , , score]) {
    if (page.startsWith("contributing/")) return score - 20;
    if (!/^(howto|migrating|examples)\//.test(page)) return score;
    const stemmer = new Stemmer();
    const stems = (text) => splitQuery(text.toLowerCase()).map((word) => stemmer.stemWord(word));
    const asked = stems(new URLSearchParams(location.search).get("q") ?? "");
    const inTitle = stems(title.split(" > ")[0]);
    return score + (asked.every((stem) => inTitle.includes(stem)) ? 50 : 1);
  },
};
