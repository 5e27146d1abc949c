// @ts-check
// The open transactions.

import { useAnswer } from './ask.js';
import { List, address, number, paged, seconds } from './parts.js';
import { html } from './vendor/preact.js';

const topics = (it) => [
  ...it.topics.map((name, at) => html`${at > 0 && ', '}<a href=${address(['topics', name])}>${name}</a>`),
  it.more_topics > 0 && ` and ${number(it.more_topics)} more`,
];

const columns = [
  { title: 'Transactional id', sort: 'transactional_id', kind: 'long', cell: (it) => it.transactional_id },
  { title: 'State', sort: 'state', cell: (it) => it.state },
  { title: 'Open for', sort: 'open_seconds', kind: 'number', cell: (it) => seconds(it.open_seconds) },
  { title: 'Timeout', sort: 'timeout_ms', kind: 'number', cell: (it) => seconds(it.timeout_ms / 1000) },
  { title: 'Topics', kind: 'long', cell: topics },
  { title: 'Partitions', sort: 'partitions', kind: 'number', cell: (it) => number(it.partitions) },
  { title: 'Producer id', sort: 'producer_id', kind: 'number', cell: (it) => it.producer_id },
  { title: 'Coordinator', sort: 'coordinator', kind: 'number', cell: (it) => it.coordinator },
];

export function Transactions({ route }) {
  const { answer, error } = useAnswer('transactions', paged(route));
  return html`<${List} title="Open transactions" find="Find a transactional id" route=${route} answer=${answer} error=${error}
    columns=${columns} rows=${answer?.transactions} empty="No open transactions.">
    <p class="quiet">
      An open transaction blocks <code>read_committed</code> consumers of its partitions. To abort a transaction, run${' '}
      <code>drave txn abort ID</code>.
    </p>
  <//>`;
}
