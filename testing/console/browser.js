// Drives the console in Chromium, and checks what must hold on every page.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { after } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { DEADLINE_MS, PASSWORD } from "./broker.js";

const DESKTOP = { width: 1360, height: 800 };
const PHONE = { width: 390, height: 800 };
const LOOKS = [["dark", "dark", DESKTOP], ["phone", "light", PHONE], ["light", "light", DESKTOP]];
/** Where screenshots go. Without it, each page is checked in only one of the looks. */
const SCREENSHOTS = process.env.CONSOLE_SCREENSHOTS;

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
after(() => browser.close());
let inspections = 0;

export class Console {
  /** Opens the console in a fresh profile, and logs in if a user is given. */
  static async open(broker, user, options = {}) {
    const page = await browser.newPage({ baseURL: broker.url, viewport: DESKTOP, ...options });
    const ui = Object.assign(new Console(), { page, faults: [] });
    broker.t.after(() => page.close());
    page.setDefaultTimeout(DEADLINE_MS);
    page.on("pageerror", (error) => ui.faults.push(error.message));
    page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && ui.faults.push(line.text()));
    page.on("request", (request) => request.url().startsWith(broker.url) || ui.faults.push(request.url()));
    await page.goto("/");
    if (user) await ui.submit("Log in", { "User name": user, Password: PASSWORD });
    return ui;
  }

  /** Waits for a text in the content of the page. */
  sees(text, within = "main") {
    return this.page.locator(within).filter({ hasText: text }).first().waitFor();
  }

  /** Activates a control with the keyboard, and waits for the next page. */
  async activate(role, name) {
    await Promise.all([this.page.waitForEvent("load"), this.page.getByRole(role, { name, exact: true }).first().press("Enter")]);
  }

  async follow(...links) {
    for (const name of links) await this.activate("link", name);
  }

  /** A text fills a field, a boolean sets a check box, and an array selects an option. */
  async submit(button, fields = {}) {
    for (const [label, value] of Object.entries(fields)) {
      const field = this.page.getByLabel(label, { exact: true });
      if (typeof value === "boolean") await field.setChecked(value);
      else await (Array.isArray(value) ? field.selectOption(value) : field.fill(value));
    }
    await this.activate("button", button);
  }

  /** Opens the form of an action and submits it. */
  async act(link, button, fields) {
    await this.follow(link);
    await this.submit(button, fields);
  }

  /** Returns the content of the file that a link saves. */
  async download(name) {
    const [file] = await Promise.all([this.page.waitForEvent("download"), this.page.getByRole("link", { name }).click()]);
    return readFile(await file.path());
  }

  /** Posts a form with the user's cookie and token, without its page. Returns the status. */
  async post(path, fields = {}, headers = {}) {
    const csrf = await this.page.locator("[name=csrf]").first().inputValue();
    const options = { form: { csrf, ...fields }, headers: { connection: "close", ...headers }, maxRedirects: 0 };
    return (await this.page.request.post(path, options)).status();
  }

  /** Checks accessibility, the page's width, script errors and foreign requests. */
  async inspect(name) {
    const { page } = this;
    await page.evaluate(axe.source);
    // A live update would change the page under axe.
    await page.evaluate(() => {
      window.frozen = [...document.querySelectorAll("[data-live]")];
      for (const region of window.frozen) delete region.dataset.live;
    });
    for (const [look, colorScheme, viewport] of SCREENSHOTS ? LOOKS : [LOOKS[inspections++ % LOOKS.length]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(viewport);
      if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, `${name}-${look}.png`), fullPage: true, caret: "initial" });
      const violations = await page.evaluate(async () => (await window.axe.run({ resultTypes: ["violations"] })).violations);
      assert.deepEqual(violations.map(({ id, nodes }) => `${name}, ${look}: ${id} at ${nodes[0].html}`), []);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name}, ${look}: too wide`);
    }
    await page.setViewportSize(DESKTOP);
    await page.evaluate(() => window.frozen.forEach((region) => (region.dataset.live = "")));
    assert.deepEqual(this.faults, []);
  }
}
