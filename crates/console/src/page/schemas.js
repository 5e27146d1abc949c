// @ts-check
// The subjects of the built-in schema registry, their versions, and the differences between two versions.

import { useAnswer } from './ask.js';
import { List, Pages, Problem, Sentence, Table, address, counted, figure, paged } from './parts.js';
import { html } from './vendor/preact.js';

/** Seconds between requests. Subjects rarely change, and a version's text never does. */
const LIST_SECONDS = 15;
const TEXT_SECONDS = 60;

const subjectLink = (subject, query) => html`<a href=${address(['schemas', subject], query)}>${subject}</a>`;

const subjects = [
  { title: 'Subject', sort: 'subject', kind: 'long', cell: (it) => subjectLink(it.subject) },
  { title: 'Type', cell: (it) => figure(it.type, String) },
  { title: 'Latest version', kind: 'number', cell: (it) => figure(it.latest, String) },
  { title: 'Topic', cell: (it) => it.topic && html`<a href=${address(['topics', it.topic])}>${it.topic}</a>` },
];

export function Subjects({ route }) {
  const { answer, error } = useAnswer('subjects', paged(route), LIST_SECONDS);
  const empty = html`<${Sentence} text=${'No subjects that you can describe. `drave schema register` adds one.'} />`;
  return html`<${List} title="Subjects" find="Find a subject" route=${route} answer=${answer} error=${error}
    columns=${subjects} rows=${answer?.subjects} empty=${empty} />`;
}

/** Links to a topic's subjects, if it has any. */
export function TopicSubjects({ path }) {
  const { answer } = useAnswer(`${path}/subjects`, {}, LIST_SECONDS);
  return answer?.subjects.length > 0 && html`<nav aria-label="Subjects"><span class="quiet">Schemas:</span>${answer.subjects.map((it) => subjectLink(it))}</nav>`;
}

const references = [
  { title: 'Name', kind: 'long', cell: (it) => it.name },
  { title: 'Subject', kind: 'long', cell: (it) => subjectLink(it.subject, { version: it.version }) },
  { title: 'Version', kind: 'number', cell: (it) => it.version },
];

function Text({ path, version }) {
  const { answer, error } = useAnswer(`${path}/versions/${encodeURIComponent(version)}`, {}, TEXT_SECONDS);
  return html`<${Problem} text=${error} />
    ${answer &&
    html`<h2>Version ${answer.version}</h2>
      <p class="quiet">${answer.type}, id ${answer.id}</p>
      <pre class="schema" tabindex="0" role="region" aria-label="Schema">${answer.schema}</pre>
      ${answer.references.length > 0 && html`<h2>References</h2><${Table} label="References" columns=${references} rows=${answer.references} />`}`}`;
}

function DiffLine({ line, previous }) {
  if (line.change === 'added') return html`<ins>+ ${line.text}</ins>`;
  if (line.change === 'removed') return html`<del>- ${line.text}</del>`;
  const isAfterGap = previous ? previous.change === 'same' && line.new > previous.new + 1 : line.new > 1;
  return html`${isAfterGap && html`<span class="quiet">… line ${line.new}</span>`}<span>${`  ${line.text}`}</span>`;
}

function Diff({ path, from, to }) {
  const { answer, error } = useAnswer(`${path}/diff`, { from, to }, TEXT_SECONDS);
  const lines = answer?.lines.map((line, at) => html`<${DiffLine} line=${line} previous=${answer.lines[at - 1]} />`);
  return html`<${Problem} text=${error} />
    ${answer &&
    html`<h2>Changes from version ${answer.from} to ${answer.to}</h2>
      ${!answer.minimal && html`<p class="quiet">The versions differ widely, so unchanged lines may be shown as replaced.</p>`}
      ${lines.length > 0 ? html`<pre class="schema diff" tabindex="0" role="region" aria-label="Changes">${lines}</pre>` : html`<p class="quiet">The texts are identical.</p>`}
      ${answer.cut && html`<p class="quiet">Only the first ${counted(lines.length, 'line')} are shown.</p>`}`}`;
}

export function Subject({ route }) {
  const name = route.path[1];
  const path = `subjects/${encodeURIComponent(name)}`;
  const { page, per_page } = paged(route);
  const { answer, error } = useAnswer(path, { page, per_page }, LIST_SECONDS);
  const { from } = route.query;
  const version = route.query.version ?? answer?.latest;
  const link = (query) => address(route.path, { page, ...query });
  const columns = [
    { title: 'Version', cell: (it) => html`<a href=${link({ version: it.version })}>${it.version}</a>` },
    { title: 'Id', kind: 'number', cell: (it) => it.id },
    { title: 'Type', cell: (it) => it.type },
    { title: 'Changes', cell: (it) => it.previous !== null && html`<a href=${link({ from: it.previous, version: it.version })}>Since version ${it.previous}</a>` },
  ];
  const compare = (event) => {
    event.preventDefault();
    location.hash = link(Object.fromEntries(new FormData(event.target)));
  };
  return html`
    <h1>${name}</h1>
    <${Problem} text=${error} />
    ${answer && html`<p class="quiet">${counted(answer.all, 'version')}, compatibility level ${answer.compatibility}</p>`}
    ${answer?.all > 1 &&
    html`<form class="search" key=${`${from} ${version}`} onSubmit=${compare}>
      <label>From version<input name="from" type="number" min="1" required defaultValue=${from} /></label>
      <label>To version<input name="version" type="number" min="1" required defaultValue=${version} /></label>
      <button>Compare</button>
    </form>`}
    ${version && from && html`<${Diff} key=${`${from} ${version} diff`} path=${path} from=${from} to=${version} />`}
    ${version && html`<${Text} path=${path} version=${version} />`}
    ${answer &&
    html`<h2>Versions</h2>
      <${Table} label="Versions" columns=${columns} rows=${answer.versions} />
      <${Pages} route=${route} found=${answer.found} />`}
  `;
}
