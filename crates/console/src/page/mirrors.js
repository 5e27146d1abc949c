// @ts-check
// The mirrors with their lag and problems, and the progress of each mirrored topic.

import { useAnswer } from './ask.js';
import { Account, Finder, Pages, Problem, Sentence, Table, address, counted, number, paged, seconds } from './parts.js';
import { html } from './vendor/preact.js';

const mirrors = [
  { title: 'Mirror', cell: (it) => it.name },
  { title: 'State', cell: (it) => (it.state === 'failing' ? html`<b class="bad">failing</b>` : it.state) },
  { title: 'Source', cell: (it) => it.settings.bootstrap },
  { title: 'Topics', kind: 'number', cell: (it) => number(it.topics) },
  { title: 'Lag (records)', kind: 'number', cell: (it) => number(it.lag_records) },
  { title: 'Lag (time)', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
];

const topics = [
  { title: 'Topic', sort: 'name', cell: (it) => html`<a href=${address(['topics', it.name])}>${it.name}</a>` },
  { title: 'Mirror', sort: 'mirror', cell: (it) => it.mirror },
  { title: 'State', sort: 'phase', cell: (it) => (it.failing_partitions ? `${counted(it.failing_partitions, 'partition')} failing` : it.phase) },
  {
    title: 'Offsets copied',
    sort: 'progress',
    cell: (it) =>
      it.progress === null ? '–' : html`<progress aria-label="Offsets copied" max="1" value=${String(it.progress)}></progress> ${Math.floor(it.progress * 100)}%`,
  },
  { title: 'Partitions', sort: 'partitions', kind: 'number', cell: (it) => number(it.partitions) },
  { title: 'Lag (records)', sort: 'lag_records', kind: 'number', cell: (it) => number(it.lag_records) },
  { title: 'Lag (time)', sort: 'lag_seconds', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
];

/** For the overview: the first problem of each mirror. */
export function MirrorProblems() {
  const { answer, error } = useAnswer('mirrors', { per_page: 1 });
  if (error) return html`<${Problem} text=${`The state of the mirrors is unknown: ${error}`} />`;
  return answer?.mirrors.map(
    ({ name, state, problems }) =>
      problems.length > 0 &&
      html`<p class="problem">
        <a href="#/mirrors">Mirror ${name} is ${state}</a>: <${Sentence} text=${problems[0]} />
        ${problems.length > 1 && ` (${counted(problems.length - 1, 'more problem')})`}
      </p>`,
  );
}

function accountOf({ name, state, account }) {
  const isPromoted = state === 'promoted';
  if (account.length === 0 && !isPromoted) return null;
  return html`<${Account} label=${`Lost and repeated records of ${name}${isPromoted ? '' : ', if it is promoted now'}`} rows=${account} />`;
}

export function Mirrors({ route }) {
  const { answer, error } = useAnswer('mirrors', paged(route));
  const empty = html`<${Sentence} text=${'No mirrors. `drave mirror create` copies topics from another cluster.'} />`;
  return html`
    <h1>Mirrors</h1>
    <${Problem} text=${error} />
    ${answer && html`<${Table} label="Mirrors" columns=${mirrors} rows=${answer.mirrors} empty=${empty} />`}
    <div>${answer?.mirrors.flatMap(({ name, problems }) => problems.map((text) => html`<p class="problem"><b>${name}</b>: <${Sentence} text=${text} /></p>`))}</div>
    <div>${answer?.mirrors.map(accountOf)}</div>
    ${answer?.all > 0 &&
    html`
      <div class="head">
        <h2>Mirrored topics</h2>
        <${Finder} route=${route} label="Find a topic" />
      </div>
      <${Table} label="Mirrored topics" columns=${topics} rows=${answer.topics} route=${route} empty="No matching topics." />
      <${Pages} route=${route} found=${answer.found} />
    `}
  `;
}
