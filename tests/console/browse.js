// Uses the console as a person would, in a headless Chromium. Ends with 1 if the page fails, asks another host, or has a serious
// fault for those who use a keyboard or a screen reader.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { browser, cell, hostile, look, open, outcome, problems, row, until } from './browser.js';

const { DRAVE, PORT, DATA, SOURCE } = process.env;
const bootstrap = ['--bootstrap', `127.0.0.1:${PORT}`];
const site = `http://localhost:${Number(PORT) + 2}/`;
/** The console of the mirror's source, which is read-only and enforces ACLs. */
const sourceSite = `http://localhost:${Number(SOURCE.split(':')[1]) + 2}/`;

const drave = (arguments_, input = '') =>
  execFileSync(DRAVE, [...arguments_, ...bootstrap], { input, encoding: 'utf8', stdio: ['pipe', 'pipe', 'ignore'] });

drave(['topic', 'create', 'orders', '--partitions', '6']);
drave(['topic', 'create', 'payments', '--partitions', '1', '--config', 'retention.ms=259200000', '--config', 'retention.bytes=4294967296']);
const lines = Array.from({ length: 2000 }, (_, at) => `k${at % 50}:{"order":${at},"note":"${at % 500 ? 'ok' : hostile.replaceAll('"', "'") + '.'.repeat(3_000)}"}`);
drave(['produce', 'orders', '--key-separator', ':'], `${lines.join('\n')}\n`);
drave(['topic', 'create', 'clicks', '--partitions', '120']);
drave(['group', 'reset-offsets', hostile, '--topic', 'orders', '--to-earliest']);
// A mirror that copies one topic, and reports a conflict for another.
for (const topic of ['invoices', 'orders']) {
  execFileSync(DRAVE, ['topic', 'create', topic, '--bootstrap', SOURCE]);
  execFileSync(DRAVE, ['produce', topic, '--bootstrap', SOURCE], { input: 'record\n'.repeat(100) });
}
drave(['mirror', 'create', 'old', '--from', SOURCE]);
drave(['topic', 'create', 'history', '--partitions', '3', '--config', 'remote.storage.enable=true', '--config', 'local.retention.bytes=0']);
drave(['produce', 'history', '--key-separator', ':'], `${lines.join('\n')}\n`);
execFileSync(DRAVE, ['user', 'add', 'alice', '--bootstrap', SOURCE], { input: 'wonderland\n' });
execFileSync(DRAVE, ['acl', 'allow', 'alice', 'read', 'topic:inv*', '--bootstrap', SOURCE]);
execFileSync(DRAVE, ['acl', 'deny', 'mallory', 'describe', `group:${hostile}`, '--bootstrap', SOURCE]);
// A subject with two versions and a record, and a subject that refers to it.
const avro = (name, fields) => JSON.stringify({ type: 'record', name, fields });
const amount = { name: 'amount', type: 'int' };
drave(['topic', 'create', 'refunds', '--partitions', '1']);
drave(['schema', 'register', 'refunds-value', '-'], avro('Refund', [amount]));
drave(['schema', 'register', 'refunds-value', '-'], avro('Refund', [amount, { name: 'reason', type: 'string', default: hostile }]));
drave(['schema', 'register', hostile, '-', '--reference', 'Refund=refunds-value:1'], avro('Claim', [{ name: 'refund', type: 'Refund' }]));
drave(['produce', 'refunds', '--value-subject', 'refunds-value'], '{"amount":7,"reason":"late"}\n');

/** Produces a record in a transaction, and kills the producer so that the transaction stays open. */
async function leaveOpen(id, value) {
  const options = ['-X', `transactional.id=${id}`, '-X', 'transaction.timeout.ms=900000'];
  const kcat = spawn('kcat', ['-P', '-b', bootstrap[1], '-t', 'transfers', ...options], { stdio: ['pipe', 'ignore', 'ignore'] });
  try {
    // kcat reads its input in blocks, and skips empty lines.
    kcat.stdin.write(value + '\n'.repeat(8192));
    await until(value, () => drave(['consume', 'transfers', '--from-beginning', '--timeout-ms', '500']).includes(value));
  } finally {
    kcat.kill('SIGKILL');
  }
}

drave(['topic', 'create', 'transfers', '--partitions', '1']);
execFileSync('kcat', ['-P', '-b', bootstrap[1], '-t', 'transfers', '-X', 'transactional.id=finished'], { input: 'kept\n', stdio: 'pipe' });
await leaveOpen('cancelled', 'dropped');
drave(['txn', 'abort', 'cancelled']);
await leaveOpen(hostile, 'undecided');
// A group that reads, but more slowly than is written.
const load = spawn(DRAVE, ['produce', 'payments', ...bootstrap], { stdio: ['pipe', 'ignore', 'ignore'] });
let payments = 0;
const writing = setInterval(() => {
  const count = 40 + Math.round(30 * Math.sin(payments / 900));
  load.stdin.write(Array.from({ length: count }, () => `{"payment":${payments++},"currency":"EUR"}\n`).join(''));
}, 200);
const reading = setInterval(() => {
  spawn(DRAVE, ['group', 'reset-offsets', 'ledger', '--topic', 'payments', '--to-offset', String(payments >> 1), ...bootstrap], { stdio: 'ignore' });
}, 7_000);
const reader = spawn(DRAVE, ['consume', 'orders', '--group', 'billing', '--from-beginning', ...bootstrap], { stdio: 'ignore' });

const VIEWS = {
  overview: ['', 'Consumer lag (records)'],
  topics: ['#/topics', 'payments'],
  topic: ['#/topics/payments', 'retention.ms'],
  records: ['#/topics/orders/records', 'found'],
  groups: ['#/groups', 'billing'],
  group: ['#/groups/ledger', 'Consumer lag (time)'],
  mirrors: ['#/mirrors', '100%'],
  remote: ['#/remote', 'The backup is'],
  tiers: ['#/topics/history', 'First local offset'],
  broker: ['#/brokers/2', 'Default configs'],
};

/** The smallest distance, in pixels, between a number and the text of the next column. */
function gapAfterNumbers() {
  const box = (element) => {
    const range = document.createRange();
    range.selectNodeContents(element);
    return range.getBoundingClientRect();
  };
  const texts = [...document.querySelectorAll('td.number + td:not(.number)')].filter((it) => it.textContent);
  return Math.min(...texts.map((it) => box(it).left - box(it.previousElementSibling).right));
}

/** Views whose content is checked: the URL, and a function that waits for the content. */
const CONTENTS = {
  'topic-counts': [`${site}#/topics`, async (page) => {
    await cell(page, 'Topics', 'orders', 'Records', '2,000');
    await cell(page, 'Topics', 'history', 'Records', '2,000');
    await cell(page, 'Topics', 'clicks', 'Records', '0');
    await cell(page, 'Topics', '__consumer_offsets', 'Records', '–');
    await page.getByText('Record counts come from offsets').waitFor();
    // The list, the overview and the command count the same topics.
    const { length } = JSON.parse(drave(['topic', 'list', '--output', 'json']));
    await page.getByText(new RegExp(`^${length} topics and \\d internal topics?$`)).waitFor();
    await page.getByRole('link', { name: 'Overview' }).click();
    await page.locator('.facts').getByText(`${length} topics`, { exact: true }).waitFor();
    await page.goBack();
    await row(page, 'Topics', 'orders');
  }],
  members: [`${site}#/groups`, async (page) => {
    await cell(page, 'Groups', 'billing', 'Members', '1');
    await cell(page, 'Groups', hostile, 'Members', '0');
    // With only the usual padding of 20 px, a right-aligned number reads as part of the next column.
    const gap = await page.evaluate(gapAfterNumbers);
    assert.ok(gap >= 39 && gap < Infinity, `a number is ${gap} px from the next column`);
  }],
  rebalances: [`${site}#/groups/billing`, (page) => page.getByRole('region', { name: 'Latest rebalances', exact: true }).waitFor()],
  units: [`${site}#/topics/payments`, async (page) => {
    await cell(page, 'Configs', 'retention.ms', 'Value', '3 days 259200000');
    await cell(page, 'Configs', 'retention.bytes', 'Value', '4.0 GiB 4294967296');
  }],
  'disk-free': [`${site}#/brokers/1`, async (page) => {
    const bar = page.getByRole('progressbar', { name: 'Disk free' });
    const [free, size, text] = await bar.evaluate((it) => [it.value, it.max, it.parentElement.textContent]);
    const [amount, unit] = text.trim().split(' ');
    const printed = amount * 1024 ** ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'].indexOf(unit);
    assert.ok(free <= size && Math.abs(free / printed - 1) < 0.06, `the bar shows ${free} of ${size} bytes beside ${text}`);
  }],
  'topic-groups': [`${site}#/topics/orders`, async (page) => {
    await page.getByText('2,000 records', { exact: true }).waitFor();
    await row(page, 'Consumer groups', hostile, '2,000');
    await cell(page, 'Consumer groups', 'billing', 'Lag (records)', '0');
    await cell(page, 'Consumer groups', 'billing', 'Members', '1');
    assert.equal(await page.getByRole('link', { name: 'ledger' }).count(), 0);
    assert.equal(await page.getByText('This console is read-only').count(), 0);
  }],
  'topic-rate': [`${site}#/topics/payments`, (page) => page.getByText(/^[1-9][\d,.]* records\/s produced$/).waitFor()],
  transactions: [`${site}#/transactions`, async (page) => {
    await row(page, 'Open transactions', hostile, 'Ongoing', '15 min', 'transfers');
    await page.getByText('1 of 1').waitFor();
  }],
  outcomes: [`${site}#/topics/transfers/records`, async (page) => {
    for (const value of [/^kept$/, /^aborted ?dropped$/, /^pending ?undecided$/]) await row(page, 'Records', value);
    await page.getByRole('button', { name: 'Save 1 record' }).waitFor();
  }],
  subjects: [`${site}#/schemas`, async (page) => {
    await row(page, 'Subjects', 'refunds-value', 'refunds');
    await cell(page, 'Subjects', 'refunds-value', 'Type', 'AVRO');
    await cell(page, 'Subjects', 'refunds-value', 'Latest version', '2');
    await cell(page, 'Subjects', hostile, 'Latest version', '1');
    await page.getByLabel('Find a subject').fill('onerror');
    await page.getByText('1 of 2').waitFor();
  }],
  subject: [`${site}#/schemas/${encodeURIComponent(hostile)}`, async (page) => {
    await page.getByText('1 version, compatibility level BACKWARD').waitFor();
    await row(page, 'References', 'Refund', 'refunds-value', '1');
  }],
  'schema-diff': [`${site}#/topics/refunds`, async (page) => {
    await page.getByRole('link', { name: 'refunds-value' }).click();
    await page.getByRole('link', { name: 'Since version 1' }).click();
    await page.locator('.diff ins').getByText('onerror').waitFor();
    await page.getByLabel('From version').fill('2');
    await page.getByLabel('To version').fill('1');
    await page.getByRole('button', { name: 'Compare' }).click();
    await page.locator('.diff del').getByText('onerror').waitFor();
  }],
  decoded: [`${site}#/topics/refunds/records`, (page) => page.locator('.records').getByText('"reason":"late"').waitFor()],
  'acls-off': [`${site}#/acls`, (page) => page.getByText('Authorization is disabled').waitFor()],
  acls: [`${sourceSite}#/acls`, async (page) => {
    await row(page, 'ACLs', 'User:alice', 'allow', 'read', 'topic', 'inv', 'prefixed');
    await row(page, 'ACLs', 'User:mallory', 'deny', 'describe', 'group', hostile, 'literal');
  }],
  users: [`${sourceSite}#/users`, (page) => row(page, 'Users', 'alice', 'SCRAM-SHA-256, SCRAM-SHA-512')],
  'acls-of-user': [`${sourceSite}#/users`, async (page) => {
    await page.getByRole('link', { name: 'Find ACLs' }).click();
    await page.getByText('1 of 2').waitFor();
    await row(page, 'ACLs', 'User:alice');
  }],
  'read-only': [`${sourceSite}#/topics`, async (page) => {
    await page.getByText('This console is read-only').click();
    await page.getByText('console.allow', { exact: true }).waitFor();
    await page.getByText('offsets,reassignments').waitFor();
    await row(page, 'Topics', 'invoices');
    assert.equal(await page.getByText('New topic').count(), 0);
  }],
};

try {
  // Curves need two samples.
  await new Promise((wake) => setTimeout(wake, 26_000));
  for (const [scheme, width] of [['light', 1280], ['dark', 1280], ['light', 390]]) {
    const page = await open([site, sourceSite], width, { colorScheme: scheme });
    for (const [name, [hash, text]] of Object.entries(VIEWS)) {
      await page.goto(`${site}${hash}`);
      await page.getByText(text).first().waitFor({ timeout: 10_000 });
      await look(page, `${name}-${scheme}-${width}`);
    }
    for (const [name, [url, check]] of Object.entries(CONTENTS)) {
      await page.goto(url);
      await check(page);
      await look(page, `${name}-${scheme}-${width}`);
    }
    await page.context().close();
  }

  const page = await open([site], 1280);
  // A search finds all four of them, shows them as text, and can be saved.
  await page.goto(`${site}#/topics/orders/records`);
  await page.getByLabel('Value contains').fill('onerror');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.getByText('Searched 2,000 of 2,000, 4 found').waitFor();
  await page.locator('.records button').first().click();
  await page.locator('dd pre').nth(1).getByText("onerror='document.title=1'").waitFor();
  await look(page, 'found');
  const saving = page.waitForEvent('download');
  await page.getByRole('button', { name: 'Save 4 records' }).click();
  const saved = readFileSync(await (await saving).path(), 'utf8').trim().split('\n').map((line) => JSON.parse(line));
  assert.deepEqual(saved.map((record) => record.topic), Array(4).fill('orders'));
  drave(['produce', 'clicks', '--input', 'json'], saved.map((record) => `${JSON.stringify(record)}\n`).join(''));
  const copies = drave(['consume', 'clicks', '--from-beginning', '--max-messages', '4']).trim().split('\n');
  assert.deepEqual(copies.sort(), lines.filter((line) => line.includes('onerror')).map((line) => line.slice(line.indexOf(':') + 1)).sort());

  // A figure that the broker reports as null is unknown, not 0. The system tests cover when it is null.
  for (const [view, list, table, line, columns] of [
    ['topics', 'topics', 'Topics', { name: 'lost', records: null }, ['Records']],
    ['groups', 'groups', 'Groups', { group: 'lost', members: null }, ['Members']],
    ['schemas', 'subjects', 'Subjects', { subject: 'lost', type: null, latest: null }, ['Type', 'Latest version']],
  ]) {
    await page.route((url) => url.pathname === `/api/v1/${list}`, (route) => route.fulfill({ json: { [list]: [line], all: 1, found: 1 } }));
    await page.goto(`${site}#/${view}`);
    for (const column of columns) await cell(page, table, 'lost', column, 'unknown');
    await look(page, `unknown-${view}`);
    await page.unrouteAll();
  }

  // A search sees the decoded value: the Avro data has no field names.
  await page.goto(`${site}#/topics/refunds/records`);
  await page.getByLabel('Value contains').fill('"amount":7');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.waitForURL(/amount/);
  await page.getByText('Searched 1 of 1, 1 found').waitFor();

  // New records come by themselves.
  await page.goto(`${site}#/topics/orders/records?from=end`);
  await page.getByText('0 found').waitFor();
  drave(['produce', 'orders'], 'just now\n');
  await page.getByText('just now').waitFor({ timeout: 5_000 });

  await look(page, 'live');

  // Long tables come in pages, sorted by the broker.
  await page.goto(`${site}#/topics/clicks`);
  await page.getByRole('link', { name: 'Next', exact: true }).click();
  await page.getByRole('link', { name: '119', exact: true }).waitFor();
  assert.equal(await page.getByRole('region', { name: 'Partitions' }).getByRole('row').count(), 21);
  await page.goto(`${site}#/groups?sort=lag_seconds&descending=true`);
  await page.getByRole('row').nth(1).getByText(hostile).waitFor();
  await look(page, 'sorted');
  drave(['group', 'delete', hostile]);
  // Ends the mirror's conflict, which the overview shows.
  execFileSync(DRAVE, ['topic', 'delete', 'orders', '--bootstrap', SOURCE]);
  drave(['group', 'reset-offsets', 'search-index', '--topic', 'payments', '--to-latest']);

  // What the broker allows is changed here, and seen at once.
  await page.goto(`${site}#/topics`);
  const form = async (title, fields, button) => {
    await page.getByText(title, { exact: true }).click();
    for (const [label, value] of Object.entries(fields)) await page.getByLabel(label, { exact: true }).fill(value);
    await page.getByRole('button', { name: button }).click();
  };
  await form('New topic', { Name: 'made-here', Partitions: '2' }, 'Create');
  await page.getByText('has 2 partitions').waitFor();
  await page.goto(`${site}#/topics/made-here/records`);
  await form('Produce a record', { 'Key (optional)': 'k', Value: '<b>typed</b>' }, 'Produce');
  await page.getByText('offset 0').waitFor();
  await page.getByRole('button', { name: 'Search' }).click();
  await page.locator('.records').getByText('<b>typed</b>').waitFor();
  await look(page, 'written');
  await page.goto(`${site}#/topics/made-here`);
  await form('Alter a config', { Config: 'retention.ms', 'Value (empty for the default)': '3600000' }, 'Set');
  await page.getByText('Set retention.ms to 3600000.').waitFor();
  await page.getByRole('cell', { name: '3600000' }).waitFor();
  await look(page, 'changed');
  // A refusal says why.
  outcome.expectsErrors = true;
  await form('Add partitions', { 'New partition count': '2' }, 'Add');
  await page.getByRole('alert').getByText('already has 2').waitFor();
  await look(page, 'refused');
  outcome.expectsErrors = false;
  const before = problems.length;
  await form('Delete the topic', { 'Type made-here to confirm': 'made-here' }, 'Delete topic and records');
  await page.getByRole('heading', { name: 'Topics' }).waitFor();
  assert.equal(drave(['topic', 'list']).includes('made-here'), false);
  // The page may have asked for it once more meanwhile.
  problems.push(...problems.splice(before).filter((it) => !/404.*\/api\/v1\/topics\/made-here/.test(it)));

  // The picture for docs/console.png: a healthy overview, whose charts have filled by now.
  await page.goto(site);
  await page.locator('header .healthy').waitFor();
  await page.getByRole('link', { name: 'search-index' }).waitFor();
  await page.getByRole('link', { name: hostile }).waitFor({ state: 'detached' });
  await page.getByText('Mirror old is').waitFor({ state: 'detached', timeout: 60_000 });
  await page.locator('.plots canvas').nth(5).waitFor();
  await page.mouse.move(0, 0);
  await look(page, 'readme');

  // A move has a bar, while a throttle keeps it from ending, and can be cancelled.
  drave(['topic', 'create', 'archive', '--partitions', '1', '--replication-factor', '1', '--config', 'leader.replication.throttled.replicas=*']);
  drave(['produce', 'archive'], `${'x'.repeat(100_000)}\n`.repeat(300));
  drave(['cluster', 'config', '--config', 'leader.replication.throttled.rate=500000']);
  const [{ replicas: [holder] }] = JSON.parse(drave(['topic', 'describe', 'archive', '--output', 'json'])).partitions;
  await page.goto(`${site}#/topics/archive`);
  await form('Reassign a partition', { Partition: '0', 'Brokers (preferred leader first)': String((holder % 3) + 1) }, 'Reassign');
  await page.getByRole('link', { name: 'the overview' }).click();
  await page.waitForFunction(() => document.querySelector('progress[aria-label=Copied]')?.position > 0.1, null, { timeout: 40_000 });
  await look(page, 'moving');
  await form("Cancel a topic's reassignments", {}, 'Cancel');
  await page.getByRole('heading', { name: 'Reassignments' }).waitFor({ state: 'detached' });
  drave(['topic', 'delete', 'archive']);

  // A broker dies, which everybody sees, and comes back.
  await page.goto(site);
  await page.locator('header .healthy').waitFor();
  const { processes } = JSON.parse(readFileSync(`${DATA}/cluster.json`, 'utf8'));
  process.kill(processes.find((broker) => broker.node === 3).pid, 'SIGKILL');
  await page.locator('header .degraded, header .not_available').waitFor({ timeout: 20_000 });
  await page.getByText('broker 3 is down').waitFor({ timeout: 30_000 });
  await page.getByText('Restart broker 3, and check').waitFor({ timeout: 30_000 });
  await look(page, 'broker-down');
  execFileSync(DRAVE, ['up', '--detach', '--nodes', '3', '--data', DATA, '--base-port', PORT], { stdio: 'ignore' });
  await page.locator('header .healthy').waitFor({ timeout: 30_000 });

  // A stopped mirror is a warning in the badge.
  execFileSync(DRAVE, ['topic', 'delete', 'invoices', '--bootstrap', SOURCE]);
  await page.locator('header .healthy.warned').waitFor({ timeout: 60_000 });
  await page.getByText('mirror old has stopped').first().waitFor();

  // A name that is not the broker's gets no answer.
  outcome.expectsErrors = true;
  const refused = await page.request.get(`${site}api/v1/cluster`, { headers: { Origin: 'http://elsewhere.example' } });
  assert.equal(refused.status(), 403);
} finally {
  clearInterval(writing);
  clearInterval(reading);
  load.kill();
  reader.kill();
  await browser.close();
}
assert.deepEqual(problems, []);
console.log(`outcomes: ${outcome.passed} passed, 0 failed, 0 skipped`);
