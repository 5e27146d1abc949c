// An operator's tasks in the console, checked against the command line. The browser is in Tokyo,
// and uses plain HTTP. Each task has its own broker. The argument selects tasks by name.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { PLAIN_HOST, browser, cell, hostile, look, open, outcome, problems, row, until } from './browser.js';

const { DRAVE, PYTHON, SHOTS } = process.env;
const SETTINGS = { DRAVE_CONSOLE_ALLOW: 'produce,offsets,configs', DRAVE_CONSOLE_HOSTS: PLAIN_HOST, DRAVE_DISK_BALLAST_ENABLE: 'false' };
const TIME = /\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} \+09:00$/;
const LONG = 'com.example.fulfilment.'.repeat(4) + 'v1';
const REFUND = JSON.stringify({ type: 'record', name: 'Refund', fields: [{ name: 'amount', type: 'int' }] });

/** Functions that stop the processes of the current task, and remove its files. */
const running = [];

function background(program, words, env = {}) {
  const child = spawn(program, words, { env: { ...process.env, ...env }, stdio: ['ignore', 'pipe', 'ignore'] });
  const exited = once(child, 'exit');
  const stop = () => (child.kill(), exited);
  running.push(stop);
  return { stop, lines: createInterface(child.stdout)[Symbol.asyncIterator]() };
}

function bucket() {
  const folder = mkdtempSync(`${tmpdir()}/drave-console-`);
  running.push(() => rmSync(folder, { recursive: true }));
  return `file://${folder}`;
}

async function startBroker(settings) {
  const { stop, lines } = background(DRAVE, ['up', '--temporary'], { ...SETTINGS, ...settings });
  const { bootstrap_servers: bootstrap, console: url } = JSON.parse((await lines.next()).value);
  const drave = (line, input = '', ...more) =>
    execFileSync(DRAVE, [...line.split(' '), ...more, '--bootstrap', bootstrap], { input, encoding: 'utf8', stdio: 'pipe', maxBuffer: 64 << 20, timeout: 60_000 });
  return {
    bootstrap,
    drave,
    stop,
    site: `http://${PLAIN_HOST}:${new URL(url).port}/`,
    json: (line) => JSON.parse(drave(`${line} --output json`)),
    fill: (topic, records) => drave(`produce ${topic} --input json`, JSON.stringify(records)),
    read: (topic, count) => drave(`consume ${topic} --from beginning --max-messages ${count} --output json`).trim().split('\n'),
  };
}

const button = (page, name) => page.getByRole('button', { name, exact: true });
const field = (page, label) => page.getByLabel(label, { exact: true });
const numbered = (count, record = () => ({})) => Array.from({ length: count }, (_, at) => ({ value: `record ${at}`, ...record(at) }));

async function lookTwice(page, name) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    await look(page, `task-${name}-${width}`);
  }
}

/** Clicks a copy button of the open record, and pastes the result into the search form. */
async function copied(page, what) {
  await button(page, `Copy ${what}`).click({ delay: 80 });
  await page.locator('button:focus + [role=status]').getByText('Copied', { exact: true }).waitFor();
  await field(page, 'Expression').fill('');
  await page.keyboard.press('ControlOrMeta+V');
  return field(page, 'Expression').inputValue();
}

async function showsAccount(page, table, account) {
  assert.ok(account.length > 0, 'the account is empty');
  for (const it of account) await row(page, table, it.topic ?? '*', String(it.lost), String(it.repeated), it.unknown ? 'yes' : 'no', it.cause);
}

const TASKS = {
  async reset({ page, go, drave, json, fill }) {
    const start = Date.now() - 24 * 3_600_000;
    drave('topic create orders --partitions 1');
    fill('orders', numbered(24, (at) => ({ timestamp: start + at * 3_600_000 })));
    drave('group reset-offsets billing --topic orders --to-earliest');
    const committed = () => json('group describe billing').offsets[0].committed;
    await go('topics/orders/records?from=6');
    const shown = await page.locator('.records button').first().innerText();
    assert.match(shown, TIME);
    assert.equal(drave('consume orders --max-messages 1 --from', '', shown), 'record 6\n');
    const forms = [shown, shown.replace(' +09:00', ''), String(start + 6 * 3_600_000)];
    for (const time of forms) {
      await go('topics/orders/records');
      await page.getByText('24 found').waitFor();
      await field(page, 'or offset or time').fill(time);
      await page.keyboard.press('Enter');
      await page.getByText('18 found').waitFor();
    }
    await go('groups/billing');
    await page.getByText('Reset offsets').click();
    const preview = async (to, effect) => {
      await page.locator('input[name=to]').fill(to);
      await button(page, 'Reset 1 partition').waitFor({ state: 'detached' });
      await page.keyboard.press('Enter');
      await row(page, 'Preview of the reset', 'orders-0', effect);
    };
    for (const time of forms) await preview(time, 'skips 6');
    await page.getByText('is read as the time').waitFor();
    await lookTwice(page, 'reset');
    for (const time of ['2200-01-01 09:00', String(Date.UTC(2200, 0))]) {
      await preview(time, 'skips 24');
      await page.getByText('2200-01-01 00:00:00 UTC is in the future: check the time zone').waitFor();
    }
    await preview('end', 'skips 24');
    assert.equal(committed(), 0);
    drave('group reset-offsets billing --to-offset 4');
    await button(page, 'Reset 1 partition').click();
    await page.getByText('Nothing was reset').waitFor();
    await preview('end', 'skips 20');
    drave('produce orders', 'after the preview\n');
    await button(page, 'Reset 1 partition').click();
    await page.getByText('Reset the offsets of 1 partition').waitFor();
    assert.equal(committed(), 24);
  },

  async tail({ page, go, drave }) {
    drave('topic create orders --partitions 1');
    await go('topics/orders/records?from=end');
    await page.waitForRequest(/next=/);
    outcome.expectsErrors = true;
    const outages = { 'the broker is not responding': (route) => route.abort(), starting: (route) => route.fulfill({ status: 503, body: 'starting' }) };
    for (const [reason, respond] of Object.entries(outages)) {
      await page.route(/\/records\?/, respond);
      await page.getByText(`Retrying: ${reason}`).waitFor();
      drave('produce orders', `while ${reason}\n`);
      await page.unrouteAll();
      await row(page, 'Records', `while ${reason}`);
    }
    await page.getByText('2 found').waitFor();
    assert.equal(await page.getByText('Retrying').count(), 0);
    outcome.expectsErrors = false;
  },

  async zones({ site, drave, fill }) {
    drave('topic create orders --partitions 1 --config retention.ms=-1');
    // Newfoundland's clocks showed 01:30 twice on this day.
    fill('orders', numbered(2, (at) => ({ timestamp: Date.UTC(2024, 10, 3, 4 + at) })));
    for (const [timezoneId, ...times] of [
      ['America/St_Johns', '01:30:00.000 -02:30', '01:30:00.000 -03:30'],
      ['UTC', '04:00:00.000 UTC', '05:00:00.000 UTC'],
    ]) {
      const page = await open([site], 1280, { timezoneId });
      await page.goto(`${site}#/topics/orders/records`);
      for (const [at, time] of times.entries()) {
        await row(page, 'Records', `2024-11-03 ${time}`, `record ${at}`);
        assert.equal(drave('consume orders --max-messages 1 --from', '', `2024-11-03 ${time}`), `record ${at}\n`);
      }
    }
  },

  async save({ page, go, drave, fill, read }) {
    for (const topic of ['source', 'copy']) drave(`topic create ${topic} --partitions 2 --config max.message.bytes=4000000`);
    drave('schema register source-value -', REFUND);
    drave('produce source --value-subject source-value', '{"amount":700}\n');
    const records = [
      { key: 'a', value: 'first', headers: [['twice', null], ['twice', { base64: '/wA=' }], ['n'.repeat(600), '']] },
      { key: '', value: '\ufeff\r\n\0\u2028😀' },
      { key: 'a', value: null },
      { key: { base64: '/w==' }, value: 'é'.repeat(800_000) },
      { value: '', headers: [['long', 'h'.repeat(5000)]] },
      { value: { base64: Buffer.alloc(3000, 0xfe).toString('base64') } },
    ];
    // Timestamps decrease, so that their order differs from that of the offsets.
    fill('source', records.map((it, at) => ({ ...it, partition: at % 2, timestamp: Date.now() - at * 1000 })));
    await go('topics/source/records');
    const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Save 7 records').click()]);
    drave('produce copy --input json --file', '', await download.path());
    const [original, copy] = ['source', 'copy'].map((topic) => read(topic, 7).map((it) => it.replace(topic, '')).sort());
    original.forEach((line, at) => assert.ok(line === copy[at], `${line.slice(0, 200)} became ${copy[at].slice(0, 200)}`));
  },

  async produce({ page, go, drave, read }) {
    drave('topic create refunds --partitions 1');
    drave('schema register refunds-value -', REFUND);
    await go('topics/refunds/records');
    await page.getByText('Produce a record').click();
    await field(page, 'Key (optional)').fill('k');
    await field(page, 'Value').fill('{"amount":7}');
    await page.getByLabel('Headers (').fill('trace=a=b\ntrace=\n');
    await page.getByLabel('Tombstone').check();
    await button(page, 'Produce').click();
    await page.getByText('A tombstone needs').waitFor();
    await lookTwice(page, 'produce');
    await page.getByLabel('Tombstone').uncheck();
    await button(page, 'Produce').dblclick({ delay: 200 });
    await page.getByText('offset 0').waitFor();
    await field(page, 'Key (optional)').fill('k');
    await page.getByLabel('Tombstone').check();
    await button(page, 'Produce').click();
    await page.getByText('offset 1').waitFor();
    assert.deepEqual(read('refunds', 2).map((it) => JSON.parse(it)).map((it) => [it.key, it.value, it.headers]), [
      ['k', '\0\0\0\0\x01\x0e', [{ name: 'trace', value: 'a=b' }, { name: 'trace', value: '' }]],
      ['k', null, []],
    ]);
  },

  async copy({ page, site, drave, fill, read }) {
    const value = `{"id":12345678901234567890,"note":"${'long '.repeat(500)}"}`;
    drave('topic create orders --partitions 1');
    fill('orders', [{ key: hostile, value, headers: { [LONG]: 'abc' } }]);
    for (const host of [PLAIN_HOST, 'localhost']) {
      await page.goto(`${site.replace(PLAIN_HOST, host)}#/topics/orders/records`);
      assert.equal(await page.evaluate(() => 'clipboard' in navigator), host === 'localhost');
      await page.locator('.records button').click();
      assert.match(await copied(page, 'time'), TIME);
      // The status of one button must not disturb a click on the next one.
      await button(page, 'Copy time').click();
      await page.getByText('Copied', { exact: true }).waitFor();
      assert.equal(await copied(page, 'key'), hostile);
      assert.equal(await copied(page, 'value'), value);
      assert.deepEqual([await copied(page, 'record')], read('orders', 1));
    }
    await lookTwice(page, 'copy');
    await page.setViewportSize({ width: 390, height: 800 });
    assert.ok((await page.locator('.records').boundingBox()).width < 390, 'a long value widens the table');
    const before = await page.locator('.records').boundingBox();
    await button(page, 'Copy value').click();
    await page.getByText('Copied', { exact: true }).waitFor();
    await look(page, 'task-copied');
    assert.equal((await page.locator('.records').boundingBox()).height, before.height, 'a status moves the next records');
  },

  async focus({ page, go, fill }) {
    fill('orders', numbered(5));
    await go('topics/orders/records');
    await page.locator('select').selectOption('beginning');
    await field(page, 'Value contains').fill('record 3');
    await page.keyboard.press('Enter');
    await page.getByText('1 found').waitFor();
    assert.deepEqual(await page.evaluate(() => [document.activeElement.name, document.activeElement.selectionStart]), ['value', 8]);
    const values = () => Promise.all([page.locator('select').inputValue(), field(page, 'Value contains').inputValue()]);
    assert.deepEqual(await values(), ['beginning', 'record 3']);
    await page.goBack();
    await page.getByText('5 found').waitFor();
    assert.deepEqual(await values(), ['newest', '']);
  },

  async narrow({ page, go, drave }) {
    drave(`topic create ${LONG} --partitions 1`);
    drave(`group reset-offsets ${LONG} --topic ${LONG} --to-earliest`);
    await page.setViewportSize({ width: 390, height: 800 });
    for (const [path, table] of [['topics', 'Topics'], ['groups', 'Groups'], [`groups/${LONG}`, 'Offsets by partition']]) {
      await go(path);
      await row(page, table, LONG);
      await look(page, `task-narrow-${table}`);
      const third = await page.getByRole('region', { name: table }).getByRole('columnheader').nth(2).boundingBox();
      assert.ok(third.x + third.width <= 390, `${table}: the third column ends at ${third.x + third.width} px`);
    }
  },

  async mirror({ page, go, drave, json, read }) {
    const source = await startBroker();
    source.drave('topic create invoices --partitions 1');
    source.fill('invoices', numbered(100));
    source.drave(`group reset-offsets ${LONG} --topic invoices --to-offset 40`);
    drave(`mirror create old --from ${source.bootstrap}`);
    await until('the mirrored topic', () => drave('topic list').includes('invoices'));
    read('invoices', 100);
    await go('topics/invoices');
    await row(page, 'Retention holds', 'mirror', 'until the promotion');
    await go('');
    await source.stop();
    await page.getByRole('link', { name: 'Mirror old is failing' }).waitFor();
    await lookTwice(page, 'failing-mirror');
    await go('mirrors');
    await page.getByText('if it is promoted now').waitFor();
    const { account } = json('mirror promote old --now');
    await showsAccount(page, 'Lost and repeated records of old', account);
    await lookTwice(page, 'mirror-account');
  },

  // A view keeps its order while its lists shrink.
  async order({ page, go }) {
    // A response with the cluster's state would render the whole page again, and hide the fault.
    await page.route('**/v1/cluster', () => {});
    const mirror = { name: 'old', settings: {} };
    await page.route('**/v1/mirrors?*', (route) => route.fulfill({ json: { mirrors: [mirror], topics: [], all: 1, found: 0 } }));
    for (const [step, [problems, accounts]] of [[2, 1], [1, 1], [0, 1], [1, 1], [1, 0], [0, 0]].entries()) {
      Object.assign(mirror, { state: `step ${step}`, problems: Array(problems).fill('failed'), account: Array(accounts).fill({ lost: 1 }) });
      await (step === 0 ? go('mirrors') : page.evaluate(() => document.dispatchEvent(new Event('visibilitychange'))));
      await row(page, 'Mirrors', mirror.state);
      assert.match(await page.locator('main').innerText(), /^Mirrors\s.*No matching topics\.$/s);
    }
  },

  async restore({ page, go, drave, json }) {
    const url = bucket();
    const original = await startBroker({ DRAVE_REMOTE_LOG_STORAGE_URL: url, DRAVE_REMOTE_BACKUP_INTERVAL_MS: '1000' });
    original.drave('topic create orders --partitions 1');
    original.fill('orders', numbered(100));
    original.drave(`group reset-offsets ${LONG} --topic orders --to-earliest`);
    original.drave('topic trim orders --before-offset 30 --yes');
    const trimmed = Date.now();
    await until('a backup of the trimmed topic', () => {
      const [requested, { backup }] = [Date.now(), original.json('remote status')];
      return backup?.exists && requested - backup.lag_ms > trimmed;
    });
    await original.stop();
    const { account } = json(`remote restore --from ${url} --download --latest`);
    await go('remote');
    await showsAccount(page, 'Last restore', account);
    await lookTwice(page, 'restore-account');
    await go('topics/orders');
    await row(page, 'Retention holds', 'restore', TIME);
    await page.getByText('End the hold of the restore').click();
    await lookTwice(page, 'restore-hold');
    await button(page, 'Delete expired records').click();
    await page.getByRole('heading', { name: 'Retention holds' }).waitFor({ state: 'detached' });
    assert.doesNotMatch(drave('topic holds orders'), /restore/);
  },

  async retention({ page, go, drave, fill }) {
    drave('topic create orders --partitions 1 --config retention.groups=billing,adit --config erasure.lag.ms=3600000');
    fill('orders', numbered(1000));
    drave('group reset-offsets billing --topic orders --to-earliest');
    await go('topics/orders');
    await row(page, 'Retention holds', 'group billing', /KiB/, 'until consumed');
    await row(page, 'Retention holds', 'group adit', /KiB/, 'no offset in 1 of 1 partition');
    await lookTwice(page, 'holds');
    drave('topic trim orders --before-offset 990 --yes');
    await go('groups/billing');
    await page.getByText('990 records expired unread').waitFor();
    await cell(page, 'Offsets by partition', 'orders', 'Expired unread', '990');
    await lookTwice(page, 'expired');
    await go('brokers/1');
    await row(page, 'Pending erasures', 'Most urgent', /orders/, TIME);
    await lookTwice(page, 'erasure');
    // A healthy broker misses no deadline, so the response is edited.
    const status = await page.evaluate(async () => (await fetch('/api/v1/cluster')).json());
    status.cluster.brokers[0].erasure.overdue += 2;
    await page.route('**/api/v1/cluster', (route) => route.fulfill({ json: status }));
    await go('');
    await page.getByText('Broker 1 has missed 2 erasure deadlines').waitFor();
  },

  async pause({ page, go, drave, fill, bootstrap }) {
    fill('orders', numbered(5));
    drave('group config billing --config share.auto.offset.reset=earliest');
    background(PYTHON, ['failing_worker.py', bootstrap, 'billing', 'orders']);
    await until('the share group', () => drave('group list').includes('billing'));
    await until('the start offset', () => /^orders +0 +5 /m.test(drave('group describe billing')));
    await go('groups/billing');
    await page.getByText('1 member', { exact: true }).waitFor();
    await page.getByText('Pause the group').click();
    await button(page, 'Pause').click();
    await page.getByText('Paused and drained').waitFor();
    await page.getByRole('region', { name: 'Latest rebalances' }).getByText(TIME).first().waitFor();
    await lookTwice(page, 'paused');
    for (const [path, table] of [['groups', 'Groups'], ['topics/orders', 'Consumer groups'], ['', 'Groups with the most lag']]) {
      await go(path);
      await row(page, table, 'billing paused');
    }
    await lookTwice(page, 'paused-overview');
    await go('groups/billing');
    await page.getByText('Reset offsets').click();
    await page.locator('input[name=to]').fill('beginning');
    await button(page, 'Preview').click();
    await page.getByRole('button', { name: 'Reset' }).click();
    await page.getByText('Reset the offsets of').waitFor();
    await page.getByText('5 records lag').waitFor();
    await page.getByText('Resume the group').click();
    await button(page, 'Resume').click();
    await page.getByText('Resumed the group').waitFor();
    assert.doesNotMatch(drave('group list'), /paused/);
  },

  async waiting({ page, go, drave, fill, bootstrap }) {
    const key = hostile + LONG;
    drave('topic create jobs --partitions 2');
    const configs = ['auto.offset.reset=earliest', 'ordering=key', 'delivery.time=timestamp', 'retry.backoff.ms=900000'];
    drave(`group config workers ${configs.map((it) => `--config share.${it}`).join(' ')}`);
    fill('jobs', [...numbered(3, () => ({ partition: 0, key: 'a' })), { partition: 0, value: 'later', timestamp: Date.now() + 1_800_000 }]);
    fill('jobs', numbered(6, () => ({ partition: 1, key })));
    background(PYTHON, ['failing_worker.py', bootstrap, 'workers', 'jobs']);
    await until('the share group', () => drave('group list').includes('workers'));
    // The summary does not depend on the partitions that the page lists.
    await go('groups/workers?contains=none');
    for (const text of ['2 for backoff', '7 for key', '1 for timestamp']) await page.getByText(text, { exact: true }).waitFor();
    await page.getByRole('region', { name: 'Waiting records' }).getByRole('row').nth(1).getByText(`${key} at offset 0 blocks 5 records`).waitFor();
    fill('jobs', numbered(12_000, () => ({ partition: 0, key: 'a' })));
    await go('groups/workers');
    await page.getByText('The limit of waiting records is reached in 1 partition').waitFor();
    await lookTwice(page, 'waiting');
    drave('topic trim jobs --partitions 1 --all --yes');
    await page.getByText('6 records expired unread').waitFor();
  },
};

const selected = Object.entries(TASKS).filter(([name]) => name.match(process.argv[2]));
let failed = 0;
for (const [name, task] of selected) {
  const began = Date.now();
  let page;
  try {
    const broker = await startBroker(name === 'restore' && { DRAVE_REMOTE_LOG_STORAGE_URL: bucket() });
    page = await open([broker.site, broker.site.replace(PLAIN_HOST, 'localhost')], 1280, { timezoneId: 'Asia/Tokyo' });
    await task({ ...broker, page, go: (path) => page.goto(`${broker.site}#/${path}`) });
    assert.deepEqual(problems, []);
    console.log(`${name}: passed in ${Date.now() - began} ms`);
  } catch (error) {
    failed += 1;
    console.log(`${name}: FAILED: ${error.stack}`, problems);
    await page?.screenshot({ path: `${SHOTS}/task-${name}-failed.png`, fullPage: true });
  } finally {
    for (const context of browser.contexts()) await context.close();
    while (running.length > 0) await running.pop()();
    problems.length = 0;
  }
}
await browser.close();
console.log(`outcomes: ${selected.length - failed} passed, ${failed} failed, 0 skipped`);
process.exitCode = failed > 0 || selected.length === 0 ? 1 : 0;
