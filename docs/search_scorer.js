// Sphinx's search weights, except that a chapter, a recipe or an operator's page with the word in its title or a heading comes first,
// and design records come last.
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
    if (!/^(guide|howto|operations)\//.test(page)) return score;
    const stemmer = new Stemmer();
    const stems = (text) => splitQuery(text.toLowerCase()).map((word) => stemmer.stemWord(word));
    const asked = stems(new URLSearchParams(location.search).get("q") ?? "");
    const has = (text) => asked.every((stem) => stems(text).includes(stem));
    const { alltitles, docnames } = Search._index;
    const inHeading = Object.entries(alltitles).some(([heading, places]) => places.some(([doc]) => docnames[doc] === page) && has(heading));
    return score + (has(title.split(" > ")[0]) ? 50 : inHeading ? 25 : 1);
  },
};
