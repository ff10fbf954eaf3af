/* API requests and sign-in. The token is stored for this tab only, and is exchanged for a read-only session cookie. */

import { promptForToken, showStatus } from "./dialogs.js";

const STORAGE_KEY = `jmsclient token ${location.pathname}`;

/** Return the response's JSON body. A thrown error has a message for the user, and a `status` if the server responded. */
async function request(address, options) {
	const response = await fetch(`api/${address}`, options).catch(() => Promise.reject(new Error("The worker is not responding.")));
	const body = await response.json().catch(() => ({ error: `The server returned HTTP ${response.status}.` }));
	if (!response.ok) throw Object.assign(new Error(body.error), { status: response.status });
	return body;
}
export const get = (name, fields = {}) => request(`${name}?${new URLSearchParams(fields)}`);
/** Like `get`, for arguments that are too long for a URL. */
export const query = (name, body) =>
	request(name, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
export const post = (name, body = {}) =>
	request(name, {
		method: "POST",
		headers: { "Content-Type": "application/json", Authorization: `Bearer ${sessionStorage.getItem(STORAGE_KEY) ?? ""}` },
		body: JSON.stringify(body),
	});

/** Store a token without the spaces and invisible characters that come with pasting. A header can carry only ASCII, so any other
    entry is stored as one that the server refuses with its usual error. */
export function storeToken(entry) {
	const token = entry.replace(/[\s\p{C}]/gu, "");
	sessionStorage.setItem(STORAGE_KEY, /^[!-~]+$/.test(token) ? token : "invalid");
}

/** Obtain a session cookie, and prompt for the token until it is valid. Return false on cancel or on a server error. */
export async function signIn(explanation) {
	for (;;) {
		try {
			if (sessionStorage.getItem(STORAGE_KEY)) return Boolean(await post("session"));
		} catch (error) {
			if (!(error.status < 500)) return (showStatus(error.message, true), false); // the token may still be valid, so keep it
			explanation = error.message;
			sessionStorage.removeItem(STORAGE_KEY);
		}
		const token = await promptForToken(explanation);
		if (token === null) return false;
		storeToken(token);
	}
}
