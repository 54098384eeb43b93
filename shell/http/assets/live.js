// Live updates, the theme switch, the file chooser and the search key. Pages work without this script.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 15000;

let paused = false;
let updatedAt = new Date();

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
  if (!response.ok) return page.getElementById("problem")?.textContent ?? `The server answered ${response.status}.`;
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

// A double click would run an action, such as a replay, twice. Each answer is a new page.
let submitted = false;
document.addEventListener("submit", (event) => {
  if (!(event.target instanceof HTMLFormElement && event.target.matches(".dialog[method=post]"))) return;
  if (submitted) event.preventDefault();
  submitted = true;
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
  enable("theme", switchTheme);
  enableFileChooser();
  const banner = document.getElementById("stale");
  if (!banner || !document.querySelector("[data-live]")) return;
  enable("pause", (button) => {
    paused = !paused;
    button.textContent = paused ? "Resume updates" : "Pause updates";
  });
  setTimeout(poll, INTERVAL_MS, banner);
});

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
