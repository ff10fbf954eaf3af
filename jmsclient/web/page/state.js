/* The page's state, in one object. Call `render` after changing it. */

export const page = {
	now: null, // the latest overview from the server
	updatedAt: Date.now(), // the time at which the latest overview arrived
	locked: false, // true if the user must sign in before any data is shown
	path: [], // the route: the view, followed by the items that are open in it
	problems: new Map(), // all problems since the view was opened; resolved ones stay, so that the rows do not shift
	filter: "",
	errorText: null, // { reason, text }: the error text to which a group of dead letters is limited
	// Each of the next four is null, { pending }, { error, status } or the server's response. Its `requestKey` identifies the request.
	list: null,
	reasons: null,
	message: null,
	holders: null,
	live: null, // the latest poll's answer about the listed rows, see live.js
	generation: 0, // changes whenever the answer to a running poll would be out of date
	selected: new Map(), // each selected key, with the `seen` value that its row had then
	handled: new Map(), // the outcome of each message or group that was acted on since the lists were loaded
	retried: new Set(), // the groups in which some of those messages were retried
};

/** For each view with a list: the endpoints of its groups and of its messages. */
export const LISTS = {
	"in-doubt": { messages: "in-doubt" },
	"dead-letters": { groups: "reasons", messages: "dead-letters" },
	outbox: { groups: "outbox", messages: "refused" },
};

export const render = () => dispatchEvent(new Event("render"));
export const hashFor = (...path) => "#/" + path.map(encodeURIComponent).join("/");
export const wideScreen = matchMedia("(min-width: 900px)");

export function clearLists() {
	Object.assign(page, { list: null, reasons: null, message: null, live: null, generation: page.generation + 1, errorText: null });
	page.handled.clear();
	page.retried.clear();
	page.selected.clear();
}
