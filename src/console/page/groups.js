// @ts-check
// All groups, and how far one has read.

import { change, useAnswer } from './ask.js';
import { Change, Field, allows } from './change.js';
import { GroupLag } from './lag.js';
import { Finder, Pages, Problem, Table, address, counted, number, paged, seconds } from './parts.js';
import { html } from './vendor/preact.js';

const groups = [
  { title: 'Group', sort: 'group', cell: (it) => html`<a href=${address(['groups', it.group])}>${it.group}</a>` },
  { title: 'State', sort: 'state', cell: (it) => it.state },
  { title: 'Records behind', sort: 'lag', kind: 'number', cell: (it) => number(it.lag) },
  { title: 'For', sort: 'lag_seconds', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
  { title: 'Protocol', sort: 'protocol', cell: (it) => it.protocol },
  { title: 'Coordinator', sort: 'coordinator', kind: 'number', cell: (it) => it.coordinator },
];

export function Groups({ route }) {
  const { answer, error } = useAnswer('groups', paged(route));
  return html`
    <div class="head">
      <h1>Groups</h1>
      <${Finder} route=${route} label="Find a group" />
      ${answer && html`<span class="quiet">${number(answer.found)} of ${number(answer.all)}</span>`}
    </div>
    <${Problem} text=${error || answer?.lacks} />
    ${answer && html`<${Table} label="Groups" columns=${groups} rows=${answer.groups} route=${route} />`}
    ${answer && html`<${Pages} route=${route} found=${answer.found} />`}
  `;
}

const offsets = [
  { title: 'Topic', sort: 'topic', cell: (it) => html`<a href=${address(['topics', it.topic])}>${it.topic}</a>` },
  { title: 'Partition', sort: 'partition', kind: 'number', cell: (it) => it.partition },
  { title: 'Committed', sort: 'committed', kind: 'number', cell: (it) => number(it.committed) },
  { title: 'End', sort: 'end', kind: 'number', cell: (it) => number(it.end) },
  { title: 'Behind', sort: 'lag', kind: 'number', cell: (it) => number(it.lag) },
  { title: 'For', sort: 'lag_seconds', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
  { title: 'Read by', cell: (it) => (it.owner ? `${it.owner.client_id} at ${it.owner.host}` : 'nobody') },
  { title: 'Asked', sort: 'fetched_seconds_ago', kind: 'number', cell: (it) => (it.fetched_seconds_ago === null ? '–' : `${seconds(it.fetched_seconds_ago)} ago`) },
];

function Reset({ name, again }) {
  const reset = async ({ to, topic }) => {
    const { offsets } = await change('POST', `groups/${encodeURIComponent(name)}/offsets`, { to, topic: topic || undefined });
    again();
    return `It goes on there in ${counted(offsets.length, 'partition')}.`;
  };
  return html`<${Change} title="Have it go on elsewhere" button="Set" send=${reset}>
    <${Field} label="beginning, end, offset or time" name="to" required placeholder="2026-12-17T18:00:00Z" />
    <${Field} label="Topic" name="topic" placeholder="all" />
  <//>`;
}

export function Group({ route, known }) {
  const name = route.path[1];
  const { answer, error, again } = useAnswer(`groups/${encodeURIComponent(name)}`, paged(route));
  return html`
    <h1>${name}</h1>
    <${Problem} text=${error} />
    ${answer &&
    html`
      <ul class="facts">
        <li><b>${answer.state}</b> ${answer.protocol} group</li>
        <li><b>${number(answer.members)}</b> ${answer.members === 1 ? 'member' : 'members'}</li>
        <li><b>${counted(answer.lag, 'record')}</b> behind</li>
        <li><b>${seconds(answer.lag_seconds)}</b> behind</li>
      </ul>
      <${GroupLag} name=${name} />
      <div class="head">
        <h2>Partitions</h2>
        <${Finder} route=${route} label="Find a topic" />
      </div>
      <${Table} label="Partitions that it reads" columns=${offsets} rows=${answer.offsets} route=${route}
        empty=${answer.all ? 'None fits.' : 'It has committed no offsets.'} />
      <${Pages} route=${route} found=${answer.found} />
      ${allows(known, 'offsets') && html`<${Reset} name=${name} again=${again} />`}
    `}
  `;
}
