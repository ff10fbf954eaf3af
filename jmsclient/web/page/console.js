/* The console's entry point: the page frame, routing and keyboard shortcuts. Each view is a module that renders from `page`. */

import { deadLettersView } from "./dead-letters.js";
import { showHelp } from "./dialogs.js";
import { $, button, h, icon, patch } from "./elements.js";
import { findView } from "./find.js";
import { keepingFocus } from "./focus.js";
import { inDoubtView } from "./in-doubt.js";
import { emptyState, loadingState } from "./lists.js";
import { staleSince } from "./live.js";
import { nowView } from "./now.js";
import { outboxView } from "./outbox.js";
import { load, openStream, refresh, unlock } from "./server.js";
import { storeToken } from "./session.js";
import { clearLists, hashFor, page, render, wideScreen } from "./state.js";
import { clockTime, dateTime, number, shortNumber } from "./words.js";

const VIEWS = {
	now: ["Now", nowView],
	"in-doubt": ["In Doubt", inDoubtView, "in_doubt"],
	"dead-letters": ["Dead letters", deadLettersView, "dead_letter"],
	outbox: ["Outbox", outboxView, "refused"],
	find: ["Messages", findView],
};

const phone = matchMedia("(max-width: 639px)");
const STALE_AFTER_MS = 4500; // the data is marked as stale after this long without an update

function drawPage() {
	const { now: snapshot, path } = page;
	const stale = !page.locked && Date.now() - page.updatedAt > STALE_AFTER_MS;
	const age = snapshot && !stale && staleSince();
	const service = snapshot && (snapshot.service ?? "Unnamed service");
	if (service) patch($("brand"), [h("span", { title: service }, service)]);
	patch(
		$("tabs"),
		Object.entries(VIEWS).map(([view, [name, , count]]) =>
			h(
				"a",
				{ href: hashFor(view), "aria-current": path[0] === view && "page" },
				icon(view),
				h("span", null, name),
				count && h("b", { class: ownCount(count) ? "" : "zero" }, badgeText(count)),
				count && othersBadge(count),
			),
		),
	);
	patch($("live"), [
		!stale
			? h("span", { title: "Last update, by the worker's clock" }, snapshot && clockTime(snapshot.at))
			: h(
					"strong",
					{ role: "alert" },
					icon("wrong"),
					snapshot
						? `No response since ${clockTime(snapshot.at)}. This data is out of date.`
						: "The worker is not responding. Trying again.",
				),
		...(age ? [h("small", { class: "age" }, `${path[0] === "find" ? "Searched at" : "This list is as of"} ${dateTime(age)}`)] : []),
	]);
	document.body.className = snapshot && stale ? "silent" : "";
	if (page.locked)
		return patch($("main"), [emptyState("look", "This console is locked", "Sign in with a token.", button("Enter token", unlock))]);
	if (!snapshot) return patch($("main"), [loadingState()]);
	const errorCount = snapshot.problems.filter((problem) => problem.level === "wrong").length;
	document.title = `${errorCount ? `(${errorCount}) ` : ""}${VIEWS[path[0]][0]} · ${snapshot.name}`;
	patch($("main"), [VIEWS[path[0]][1]()].flat().filter(Boolean));
	revealOpenRow();
}

const share = (name, owner) => (name === "dead_letter" && page.now?.dead_letters_by_owner?.[owner]) || 0;
const othersCount = (name) => share(name, "others") + share(name, "unread");
/** Return the number of messages that ask for attention. */
const ownCount = (name) =>
	name === "in_doubt" ? page.now?.history.needing_person : page.now?.counts[name] && page.now.counts[name] - othersCount(name);

function othersBadge(name) {
	const count = othersCount(name);
	const isRead = !share(name, "unread");
	const title = isRead ? `Other services have ${number(count)}` : `${number(count)} are not read yet, or belong to other services`;
	return count > 0 && h("small", { title }, `+${shortNumber(count)}`, h("span", { class: "unseen" }, isRead ? " of other services" : " unread or of other services"));
}

function badgeText(name) {
	const count = ownCount(name);
	const mayBeMore = name === "in_doubt" ? page.now?.history.in_doubt_unread : name === "dead_letter" && page.now?.dead_letters_exact === false;
	const bound = count && mayBeMore ? "≥" : "";
	if (phone.matches) return bound + shortNumber(count);
	return (name === "in_doubt" && count && !bound && page.now?.history.in_doubt_exact === false ? "~" : bound) + number(count);
}

/** Scroll the newly opened row into view and focus it, as soon as it has been rendered. */
function revealOpenRow() {
	const row = page.rowToReveal && document.querySelector("tr.open");
	if (!row) return;
	page.rowToReveal = null;
	if (row.nextSibling.getBoundingClientRect().bottom > innerHeight - 60) row.scrollIntoView({ block: "start" });
	row.querySelector("a").focus({ preventScroll: true });
}

/** Focus the row whose details were just closed, because a narrow screen has hidden its list meanwhile. */
function returnToRow(key) {
	const row = [...document.querySelectorAll("[data-row]")].find((candidate) => candidate.dataset.row === key);
	row?.focus({ preventScroll: true });
	row?.scrollIntoView({ block: "nearest" });
}

function pathOf(hash) {
	try {
		const path = hash.slice(2).split("/").filter(Boolean).map(decodeURIComponent);
		return Object.hasOwn(VIEWS, path[0]) ? path : ["now"];
	} catch {
		return ["now"];
	}
}

const errorsFirst = ([, first], [, second]) => (second.level === "wrong") - (first.level === "wrong");

function route() {
	if (location.hash.startsWith("#token=")) {
		storeToken(location.hash.slice("#token=".length));
		history.replaceState(null, "", hashFor("now"));
		if (page.locked) return location.reload(); // changing only the URL fragment does not reload the page
	}
	const path = pathOf(location.hash);
	const viewChanged = path[0] !== page.path[0];
	if (viewChanged) {
		const remaining = [...page.problems].filter(([, problem]) => problem.absent !== "resolved");
		page.problems = new Map(remaining.map(([key, problem]) => [key, { ...problem, fresh: false }]).sort(errorsFirst));
		clearLists();
	}
	const openedDetails = path.length > page.path.length && !wideScreen.matches && path[0] !== "now";
	const closed = !viewChanged && path.length < page.path.length && page.path.at(-1);
	page.path = path;
	if (path[0] === "find") $("find").q.value = path[1] ?? "";
	render();
	if (viewChanged || openedDetails) scrollTo(0, 0);
	page.rowToReveal = path[0] === "now" && path[1];
	revealOpenRow();
	if (closed && !wideScreen.matches) returnToRow(closed);
	load();
}

function moveFocus(offset) {
	const rows = [...document.querySelectorAll("[data-row]")].filter((row) => row.offsetParent);
	const current = rows.indexOf(document.activeElement);
	const target = current < 0 ? rows.findIndex((row) => row.ariaCurrent) : current + offset;
	const next = rows[Math.min(rows.length - 1, Math.max(0, target))];
	next?.focus();
	next?.scrollIntoView({ block: "nearest" });
}

addEventListener("keydown", (event) => {
	const typing = event.target.matches("input:not([type=checkbox]), select, textarea");
	if (event.ctrlKey || event.metaKey || event.altKey || $("ask").open) return;
	if (event.key === "Escape") {
		if (typing) event.target.blur();
		else if (page.path.length > 1) location.hash = hashFor(...page.path.slice(0, -1));
		return;
	}
	if (typing) return;
	const shortcut = {
		"/": () => $("find").q.select(),
		"?": showHelp,
		j: () => moveFocus(1),
		k: () => moveFocus(-1),
		x: () => document.activeElement.closest("li")?.querySelector("input[type=checkbox]")?.click(),
		...Object.fromEntries(Object.keys(VIEWS).map((view, index) => [index + 1, () => (location.hash = hashFor(view))])),
	}[event.key];
	if (shortcut) (event.preventDefault(), shortcut());
});
$("find").onsubmit = (event) => {
	event.preventDefault();
	const q = event.target.q.value.trim();
	const address = q ? hashFor("find", q) : hashFor("find");
	if (location.hash === address) return refresh();
	if (page.path[0] === "find") clearLists(); // the same text must not reuse the list of an earlier search
	location.hash = address;
};
$("skip").onclick = () => $("main").focus();
addEventListener("render", () => keepingFocus(drawPage));
addEventListener("hashchange", route);
document.addEventListener("visibilitychange", openStream);
wideScreen.addEventListener("change", () => load());
setInterval(() => Date.now() - page.updatedAt > STALE_AFTER_MS && !document.hidden && render(), 1000);
route();
openStream();
