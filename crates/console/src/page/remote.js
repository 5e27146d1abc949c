// @ts-check
// The bucket with the backup lag and its problems, and each topic's size in both tiers.

import { useAnswer } from './ask.js';
import { Account, Finder, Pages, Problem, Sentence, Table, address, bytes, number, paged, seconds } from './parts.js';
import { html } from './vendor/preact.js';

export const MODES = { tiered: 'tiered', copy_disabled: 'tiered, copying disabled', backup: 'backup only', local: 'local only' };

const topics = [
  { title: 'Topic', sort: 'name', cell: (it) => html`<a href=${address(['topics', it.name])}>${it.name}</a>` },
  { title: 'Mode', sort: 'mode', cell: (it) => MODES[it.mode] },
  { title: 'Local size', sort: 'local_bytes', kind: 'number', cell: (it) => bytes(it.local_bytes) },
  { title: 'Remote size', sort: 'remote_bytes', kind: 'number', cell: (it) => bytes(it.remote_bytes) },
  { title: 'Pending upload', sort: 'pending_bytes', kind: 'number', cell: (it) => bytes(it.pending_bytes) },
  { title: 'Pending records', sort: 'pending_records', kind: 'number', cell: (it) => number(it.pending_records) },
];

function backupText(backup) {
  if (!backup) return 'Backup is off.';
  if (!backup.exists) return 'No backup has been written yet.';
  return `The backup is ${seconds(backup.lag_ms / 1000)} behind (target: ${seconds(backup.interval_ms / 1000)}).`;
}

export function Remote({ route }) {
  const { answer, error } = useAnswer('remote', paged(route));
  const disabled = html`<${Sentence} text=${'Remote storage is disabled. Set `remote.log.storage.url` for tiered storage and backup.'} />`;
  return html`
    <h1>Remote storage</h1>
    <${Problem} text=${error} />
    ${answer && html`<p class="quiet">${answer.url ?? disabled}</p>`}
    ${answer?.url && html`<p>${backupText(answer.backup)}</p>`}
    <div>${answer?.problems.map((text) => html`<p class="problem"><${Sentence} text=${text} /></p>`)}</div>
    ${answer?.restore &&
    html`
      <${Account} label=${answer.restore.step === 'done' ? 'Last restore' : 'Restore in progress'} rows=${answer.restore.account} />
      <p class="quiet">Compared with the backup in ${answer.restore.url}.</p>
    `}
    ${answer?.all > 0 &&
    html`
      <div class="head">
        <h2>Topics</h2>
        <${Finder} route=${route} label="Find a topic" />
      </div>
      <${Table} label="Topics in remote storage" columns=${topics} rows=${answer.topics} route=${route} empty="No matching topics." />
      <${Pages} route=${route} found=${answer.found} />
    `}
  `;
}
