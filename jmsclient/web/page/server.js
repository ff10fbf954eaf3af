/* Loads data from the server into `page`, and sends actions to the server. */

import { announce, confirmAction, showStatus } from "./dialogs.js";
import { $ } from "./elements.js";
import { keepCurrent, outcomeOf } from "./live.js";
import { get, post, signIn } from "./session.js";
import { LISTS, clearLists, page, render, wideScreen } from "./state.js";
import { number } from "./words.js";

let stream = null;
/** Open the overview's event stream, or close it while the tab is hidden, so that a background tab puts no load on the worker. */
export function openStream() {
	stream?.close();
	if (document.hidden || page.locked) return;
	stream = new EventSource(`api/events?${new URLSearchParams({ q: page.filter })}`);
	stream.addEventListener("now", (event) => onOverview(JSON.parse(event.data)));
	stream.onerror = (event) => event.target.readyState === EventSource.CLOSED && onStreamRefused();
}

let justSignedIn = false; // true from a sign-in until the first event arrives
/** Send a normal request to find out why the stream was refused, because `EventSource` does not expose the status code. */
async function onStreamRefused() {
	const { status } = await get("now").catch((error) => error);
	if (status !== 401) return setTimeout(openStream, 2000);
	page.locked = true;
	render();
	if (justSignedIn) showStatus("The token is valid, but the session cookie is missing. Allow cookies for this page.", true);
	else unlock();
}

export async function unlock() {
	if (!(await signIn("Use a token from the worker's http_tokens setting, or the one printed on its terminal."))) return;
	justSignedIn = true;
	Object.assign(page, { locked: false, updatedAt: Date.now() });
	openStream();
	refresh();
}

function onOverview(overview) {
	const previous = page.problems;
	// A problem that is missing from the overview is resolved only if its source could be read.
	const isResolved = ({ absent, source }) => absent === "resolved" || !source || overview.checked.includes(source);
	const markAbsent = (problem) => ({ ...problem, absent: isResolved(problem) ? "resolved" : "not checked" });
	// A history outage replaces the rows of its consequences, and a new error clears the resolved rows.
	const hasNewError = overview.problems.some(({ key, level }) => level === "wrong" && !previous.has(key));
	const stays = ([, { absent, source }]) => !(source === "history" && overview.history.error) && !(hasNewError && absent === "resolved");
	// Unread dead letters that turn out to be other services' were never this service's problem, so they are not shown as resolved.
	const before = page.now?.dead_letters_by_owner;
	const wereOthers = before?.own === 0 && overview.dead_letters_by_owner?.others > before.others;
	if (wereOthers && !overview.problems.some(({ key }) => key === "dead")) previous.delete("dead");
	page.problems = new Map([...previous].map(([key, problem]) => [key, markAbsent(problem)]).filter(stays));
	for (const problem of overview.problems) {
		const fresh = previous.has(problem.key) ? previous.get(problem.key).fresh : page.now !== null;
		if (fresh && !previous.has(problem.key) && problem.level === "wrong") announce(`New: ${problem.title}.`);
		page.problems.set(problem.key, { ...problem, fresh });
	}
	Object.assign(page, { now: overview, updatedAt: Date.now() });
	showProgress();
	justSignedIn = false;
	keepCurrent();
	render();
}

/** Load the endpoint `name` into `page[slot]`, or clear the slot if there is no name. Superseded responses are ignored. */
async function loadSlot(slot, name, query = {}) {
	const requestKey = name && JSON.stringify([name, query]);
	if (!name) page[slot] = null;
	if (!name || page[slot]?.requestKey === requestKey) return page[slot]?.pending;
	if (slot === "list") page.selected.clear();
	const placeholder = (page[slot] = { requestKey });
	placeholder.pending = get(name, query)
		.catch((error) => ({ error: error.message, status: error.status }))
		.then((response) => {
			if (page[slot] === placeholder) page[slot] = { ...response, requestKey, loadedAt: Date.now() };
			render();
		});
	render();
	return placeholder.pending;
}

/** Load the data that the current route needs, unless it is already loaded. */
export async function load() {
	const { path } = page;
	const [view, first, second] = path;
	const [, destination] = (view === "now" && first?.match(/^destination:(.*)/s)) || [];
	loadSlot("holders", destination && "holders", { destination });
	await loadSlot("reasons", LISTS[view]?.groups);
	if (path !== page.path) return;
	loadMoreReasons();
	const reason = openReason()?.reason;
	const query = { "in-doubt": {}, find: first && { q: first } }[view] ?? (reason && (chosenText() ?? { reason }));
	await loadSlot("list", query && (LISTS[view]?.messages ?? view), query);
	if (path !== page.path) return;
	const items = LISTS[view]?.groups ? [] : (page.list?.items ?? []);
	const key =
		(view === "in-doubt" ? first : second) ??
		(opensFirst(view, items) ? items[0]?.key : null);
	await loadSlot("message", key && "message", { key });
	render();
}

/** Return whether a list's first message opens by itself. A search never opens a partial match or another service's message. */
const opensFirst = (view, items) => (view === "find" ? items[0]?.exact && (wideScreen.matches || items.length === 1) : wideScreen.matches);

/** Return the reason and the error text to which the open group is limited, if it is. */
export const chosenText = () => (page.errorText?.reason === openReason()?.reason ? page.errorText : null);

const OWNERS = ["own", "unknown", "other"];
/** Return the groups with this service's first. The outbox's groups have no owner, and keep their order. */
export const orderedGroups = () => [...(page.reasons?.items ?? [])].sort((a, b) => OWNERS.indexOf(a.owner) - OWNERS.indexOf(b.owner));
/** Return the group that the route names, or else the first on a wide screen. Another service's group never opens by itself. */
export const openReason = () =>
	orderedGroups().find((group) => (page.path[1] ? group.reason === page.path[1] : wideScreen.matches && group.owner !== "other"));

/** Poll while the server is still scanning the dead letters. Existing groups keep their positions, and new ones are appended. */
async function loadMoreReasons() {
	const { reasons } = page;
	if (reasons?.complete !== false || reasons.loading) return;
	reasons.loading = true;
	const response = await get("reasons", { more: "" }).catch((error) => ({ error: error.message, status: error.status, items: [] }));
	if (page.reasons !== reasons) return;
	const items = new Map([...reasons.items, ...response.items].map((group) => [group.reason, group]));
	page.reasons = { ...response, requestKey: reasons.requestKey, loadedAt: Date.now(), items: [...items.values()] };
	if (chosenText()) page.errorText = page.list = null;
	if (page.list?.items?.length < Math.min(100, openReason()?.count) && !page.selected.size && !page.handled.size) page.list = null;
	if (page.list?.items) page.list.total = Math.max(page.list.total, openReason()?.count ?? 0);
	render();
	setTimeout(load, page.list ? 500 : 0);
}

/** Load the next page of the list. Handled rows have left the server's list, so they do not count towards the offset. */
export async function loadMore() {
	const { list } = page;
	const [name, query] = JSON.parse(list.requestKey);
	const after = list.items.filter((row) => name === "find" || !outcomeOf(row)).length;
	const next = await get(name, { ...query, after }).catch((error) => showStatus(error.message, true));
	if (!next || page.list !== list) return;
	const knownKeys = new Set(list.items.map((row) => row.key));
	const items = [...list.items, ...next.items.filter((row) => !knownKeys.has(row.key))];
	page.list = { ...list, items, total: items.length + next.total - after - next.items.length };
	if (page.live) page.live.unlisted = undefined;
	render();
}

/** Reload the lists at the user's request. */
export function refresh() {
	clearLists();
	load();
}

const pendingActions = new Set();
/** Perform an action after an optional confirmation, and return the server's response. A repeat of a pending action is ignored. */
export async function performAction(action, confirmation) {
	const name = JSON.stringify(action);
	if (pendingActions.has(name) || (confirmation && !(await confirmAction(confirmation)))) return;
	pendingActions.add(name);
	const reason = action.reason ?? openReason()?.reason;
	try {
		showStatus("Working…");
		const response = await post("act", action).catch(async (error) => {
			if (error.status !== 401) throw error;
			if (await signIn("Your actions are recorded under the name of your token.")) return post("act", action);
			throw Object.assign(error, { message: "This action requires a token." });
		});
		if (response.missing) showStatus("Nothing was done.");
		else onActionDone(action, response, reason);
		return response;
	} catch (error) {
		showStatus(
			error.status < 500 ? `Nothing was done. ${error.message}` : `${error.message} Check whether it succeeded before you retry.`,
			true,
		);
	} finally {
		pendingActions.delete(name);
	}
}

/** Show the progress of the long actions while this page waits for one. */
function showProgress() {
	const running = (page.now.actions ?? []).filter((action) => action.total > 1);
	const counts = running.map(({ done, total }) => `${number(done)} of ${number(total)}`).join(", ");
	if (pendingActions.size && !$("ask").open) showStatus(`Working… ${counts}`);
}

const OUTCOMES = { new: "runs again", duplicate: "marked done", send: "sends again", retry: "requeued", drop: "dropped" };

/** Mark the handled messages until a poll shows their new state. `reason` is the group that was open when the action began. */
function onActionDone(action, response, reason) {
	const isLastStep = action.step && page.message && page.message.recorded_steps?.filter((step) => step.state === "unfinished").length === 1;
	const outcome = OUTCOMES[isLastStep ? "new" : action.act];
	const kept = new Set(response.kept); // these were sent, but are still listed
	if (outcome) for (const key of response.done) if (!kept.has(key)) page.handled.set(key, outcome);
	for (const key of response.gone ?? []) if (!page.handled.has(key)) page.handled.set(key, "already handled");
	if (outcome && response.count) page.handled.set(reason, outcome);
	if (action.act === "retry" && response.count) page.retried.add(reason);
	page.selected.clear();
	showStatus(response.text, !response.whole);
	keepCurrent(true);
	render();
}
