// Live updates, local time, the theme switch, the file chooser, the search key and the drafts of forms. Pages work without this script.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 15000;

const DAY_MS = 86_400_000;
/** How far back the broker learns the changes of the zone's offset. */
const ZONE_DAYS = 3660;

let paused = false;
let updatedAt = new Date();

/**
 * Returns how many seconds local time is ahead of UTC.
 * @param {number} ms
 * @returns {number}
 */
function offsetAt(ms) {
  return Math.round(-60 * new Date(ms).getTimezoneOffset());
}

/**
 * Finds the second at which the offset changes between two times.
 * @param {number} before
 * @param {number} after
 * @returns {number}
 */
function findChange(before, after) {
  while (after - before > 1000) {
    const middle = before + Math.floor((after - before) / 2000) * 1000;
    if (offsetAt(middle) === offsetAt(before)) before = middle;
    else after = middle;
  }
  return after;
}

/**
 * Tells the broker what a typed time means: `START:OFFSET` in seconds for each period of the zone.
 * @returns {void}
 */
function reportZone() {
  const today = Math.floor(Date.now() / DAY_MS) * DAY_MS;
  const first = today - ZONE_DAYS * DAY_MS;
  const periods = [`0:${offsetAt(first)}`];
  for (let day = first; day < today + 7 * DAY_MS; day += DAY_MS) {
    const offset = offsetAt(day + DAY_MS);
    if (offset !== offsetAt(day)) periods.push(`${findChange(day, day + DAY_MS) / 1000}:${offset}`);
  }
  document.cookie = `packhorse_zone=${periods.join("/")}; path=/; samesite=lax`;
}

/**
 * Names an offset as the fields for times accept it.
 * @param {number} seconds
 * @returns {string}
 */
function nameOffset(seconds) {
  if (seconds === 0) return "UTC";
  return (seconds < 0 ? "-" : "+") + new Date(Math.abs(seconds) * 1000).toISOString().slice(11, 16);
}

/**
 * Rewrites the times of a page, which come in UTC.
 * @param {Document} page
 * @returns {void}
 */
function showLocalTimes(page) {
  for (const element of page.querySelectorAll("time")) {
    const ms = Date.parse(element.dateTime);
    const offset = offsetAt(ms);
    // A message may carry a time that JavaScript cannot represent.
    const local = new Date(ms + offset * 1000).toJSON();
    if (!local) continue;

    const [date, exact] = local.slice(0, -1).split("T");
    const clock = element.matches(".exact") ? exact : exact?.slice(0, 8);
    if (!element.matches(".clock")) element.textContent = `${date} ${clock} ${nameOffset(offset)}`;
    else element.textContent = element.matches(":last-child") ? `${clock} ${nameOffset(offset)}` : `${clock}`;
  }
}

/**
 * Makes `current` equal to `fresh`. Keeping its nodes preserves focus, selection and scroll positions.
 * @param {ChildNode} current
 * @param {ChildNode} fresh
 * @returns {void}
 */
function patch(current, fresh) {
  if (current.isEqualNode(fresh)) return;
  if (!(current instanceof Element && fresh instanceof Element) || current.tagName !== fresh.tagName) {
    current.replaceWith(fresh);
    return;
  }
  for (const name of current.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) current.setAttribute(name, value);
  const existing = [...current.childNodes];
  for (const child of [...fresh.childNodes]) {
    const counterpart = existing.shift();
    if (counterpart) patch(counterpart, child);
    else current.append(child);
  }
  for (const child of existing) child.remove();
}

/**
 * Updates the live regions.
 * @returns {Promise<string>} Why that failed, or an empty string.
 */
async function refresh() {
  const response = await fetch(location.href, { headers: { "x-refresh": "1" }, signal: AbortSignal.timeout(TIMEOUT_MS) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  // The page about a missing leader is updated like any other, because the cause can change.
  const isStillWithoutLeader = document.getElementById("no-leader") && page.getElementById("no-leader");
  if (!response.ok && !isStillWithoutLeader) return page.getElementById("problem")?.textContent ?? `The server answered ${response.status}.`;
  showLocalTimes(page);
  for (const region of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(region.id);
    // Otherwise the session has ended, or an error is over.
    if (fresh) patch(region, fresh);
    else location.replace(location.pathname + location.search);
  }
  updatedAt = new Date();
  return "";
}

/**
 * Refreshes repeatedly, and less often while the broker is slow.
 * @param {HTMLElement} banner
 * @returns {Promise<void>}
 */
async function poll(banner) {
  const started = performance.now();
  if (!paused && !document.hidden) {
    const failure = await refresh().catch(() => "The broker does not answer.");
    const text = failure && `${failure} This page was last updated at ${updatedAt.toLocaleTimeString()}.`;
    if (banner.textContent !== text) banner.textContent = text;
  }
  setTimeout(poll, Math.min(TIMEOUT_MS, Math.max(INTERVAL_MS, 10 * (performance.now() - started))), banner);
}

/**
 * Shows a button that needs this script.
 * @param {string} id
 * @param {(button: HTMLElement) => void} onClick
 * @returns {void}
 */
function enable(id, onClick) {
  const button = document.getElementById(id);
  button?.removeAttribute("hidden");
  button?.addEventListener("click", () => onClick(button));
}

/** @returns {void} */
function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const { dataset } = document.documentElement;
  const theme = (dataset.theme || system) === "dark" ? "light" : "dark";
  dataset.theme = theme === system ? "" : theme;
  localStorage.setItem("theme", dataset.theme);
}

/**
 * Lets a file fill the text area of an import. A `FileReader` also decodes UTF-16.
 * @returns {void}
 */
function enableFileChooser() {
  const [chooser, text] = [document.getElementById("file"), document.querySelector("textarea")];
  if (!(chooser instanceof HTMLInputElement && text)) return;
  const reader = new FileReader();
  reader.addEventListener("load", () => (text.value = String(reader.result)));
  chooser.addEventListener("change", () => chooser.files?.[0] && reader.readAsText(chooser.files[0]));
  chooser.hidden = false;
}

/**
 * What was typed into the form of an action. It is kept for this tab until the broker has answered.
 * @typedef {object} Draft
 * @property {string} url
 * @property {Record<string, string | boolean>} values
 * @property {boolean} isInterrupted The answer was the login form, or that there is no leader.
 */

/**
 * Returns the fields of an action's form that a draft may hold.
 * @returns {NodeListOf<HTMLInputElement | HTMLTextAreaElement | HTMLSelectElement>}
 */
function draftFields() {
  return document.querySelectorAll("#action-form :is(input, textarea, select)[name]:not([type=hidden], [type=password])");
}

/** @returns {void} */
function saveDraft() {
  /** @type {Draft} */
  const draft = { url: location.href, values: {}, isInterrupted: false };
  for (const field of draftFields()) {
    draft.values[field.name] = field instanceof HTMLInputElement && field.type === "checkbox" ? field.checked : field.value;
  }
  try {
    sessionStorage.setItem("draft", JSON.stringify(draft));
  } catch {
    // A form that exceeds the browser's quota is submitted without a draft.
  }
}

/**
 * Keeps a draft during an interruption, and fills its form in afterwards. Any other page discards it.
 * @returns {void}
 */
function restoreDraft() {
  /** @type {Draft | null} */
  const draft = JSON.parse(sessionStorage.getItem("draft") ?? "null");
  if (!draft) return;
  if (document.querySelector("[data-interruption]")) {
    sessionStorage.setItem("draft", JSON.stringify({ ...draft, isInterrupted: true }));
    return;
  }

  sessionStorage.removeItem("draft");
  if (!draft.isInterrupted || draft.url !== location.href) return;
  for (const field of draftFields()) {
    const value = draft.values[field.name];
    if (typeof value === "boolean" && field instanceof HTMLInputElement) field.checked = value;
    if (typeof value === "string" && value !== field.value) {
      field.value = value;
      field.closest("details")?.setAttribute("open", "");
    }
    document.getElementById("restored")?.removeAttribute("hidden");
  }
}

// A double click would run an action, such as a replay, twice. Each answer is a new page.
let submitted = false;
document.addEventListener("submit", (event) => {
  if (!(event.target instanceof HTMLFormElement && event.target.matches(".dialog[method=post]"))) return;
  if (submitted) event.preventDefault();
  submitted = true;
  if (event.target.matches("#action-form")) saveDraft();
});
window.addEventListener("pageshow", () => (submitted = false));

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search instanceof HTMLElement && !document.activeElement?.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

document.addEventListener("DOMContentLoaded", () => {
  showLocalTimes(document);
  enable("theme", switchTheme);
  enableFileChooser();
  restoreDraft();
  const banner = document.getElementById("stale");
  if (!banner || !document.querySelector("[data-live]")) return;
  enable("pause", (button) => {
    paused = !paused;
    button.textContent = paused ? "Resume updates" : "Pause updates";
  });
  setTimeout(poll, INTERVAL_MS, banner);
});

reportZone();
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
