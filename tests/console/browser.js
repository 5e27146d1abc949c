// The headless Chromium of the console's tests, and the checks that apply to every view.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { chromium } from 'playwright-core';

const { SHOTS, CHROMIUM, PAGE } = process.env;
const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

// What others write has to stay text.
export const hostile = '<img src=x onerror="document.title=1">';
/** A name for 127.0.0.1 that the browser does not treat as a secure origin. */
export const PLAIN_HOST = 'console.test';

const names = `--host-resolver-rules=MAP ${PLAIN_HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost`;
export const browser = await chromium.launch({ executablePath: CHROMIUM, args: ['--disable-quic', '--disable-background-networking', names] });
export const problems = [];
export const outcome = { passed: 0, expectsErrors: false };

/** Opens a page that may send requests only to `sites`. */
export async function open(sites, width, options = {}) {
  const context = await browser.newContext({ viewport: { width, height: 800 }, acceptDownloads: true, ...options });
  if (PAGE) await context.route('**/console/**', (route) => route.fulfill({ path: `${PAGE}/${route.request().url().split('/console/')[1]}` }));
  const page = await context.newPage();
  page.on('console', (it) => it.type() === 'error' && !outcome.expectsErrors && problems.push(`${it.text()}: ${it.location().url}`));
  page.on('pageerror', (error) => problems.push(String(error)));
  page.on('request', (request) => {
    const url = request.url();
    if (![...sites, 'data:', 'blob:'].some((it) => url.startsWith(it))) problems.push(`requests ${url}`);
  });
  return page;
}

/** Polls until the condition holds. */
export async function until(what, holds) {
  const deadline = Date.now() + 60_000;
  while (!holds()) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`);
    await new Promise((wake) => setTimeout(wake, 200));
  }
}

/** Takes a picture, and notes what is in the way of keyboards, screen readers and narrow screens. */
export async function look(page, name) {
  await page.waitForTimeout(300);
  await page.screenshot({ path: `${SHOTS}/${name}.png`, fullPage: true });
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => window.axe.run());
  for (const { id, impact, nodes } of violations) {
    if (impact === 'serious' || impact === 'critical') problems.push(`${name}: ${id} at ${nodes[0].target}`);
  }
  const wider = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  if (wider > 0) problems.push(`${name}: ${wider} px too wide`);
  if ((await page.evaluate(() => document.querySelector('h1, h2, table').tagName)) !== 'H1') problems.push(`${name}: the title is not first`);
  assert.equal(await page.locator('main img').count(), 0);
  outcome.passed += 1;
}

/** Waits for a row of the named table that has a cell with each of these texts. */
export function row(page, table, ...cells) {
  const rows = page.getByRole('region', { name: table, exact: true }).getByRole('row');
  return cells.reduce((found, name) => found.filter({ has: page.getByRole('cell', { name, exact: true }) }), rows).waitFor();
}

/** Waits until a column has this text, in the row that starts with `name`. */
export async function cell(page, table, name, column, text) {
  const region = page.getByRole('region', { name: table, exact: true });
  await row(page, table, name);
  const at = (await region.getByRole('columnheader').allTextContents()).map((it) => it.trim()).indexOf(column);
  assert.ok(at >= 0, `${table} has no column ${column}`);
  const line = region.getByRole('row').filter({ has: page.getByRole('cell', { name, exact: true }) });
  await line.getByRole('cell').nth(at).and(page.getByRole('cell', { name: text, exact: true })).waitFor();
}
