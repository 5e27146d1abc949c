// @ts-check
// The group list, and one group's offsets, lag and rebalances.

import { change, useAnswer } from './ask.js';
import { Change, allows } from './change.js';
import { GroupLag } from './lag.js';
import { Finder, List, Pages, Problem, Table, address, counted, figure, flag, groupLink, number, paged, seconds } from './parts.js';
import { Reset } from './reset.js';
import { moment } from './time.js';
import { html } from './vendor/preact.js';

const groups = [
  { title: 'Group', sort: 'group', cell: groupLink },
  { title: 'State', sort: 'state', cell: (it) => it.state },
  { title: 'Members', kind: 'number', cell: (it) => figure(it.members) },
  { title: 'Lag (records)', sort: 'lag', kind: 'number', cell: (it) => number(it.lag) },
  { title: 'Lag (time)', sort: 'lag_seconds', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
  { title: 'Protocol', sort: 'protocol', cell: (it) => it.protocol },
  { title: 'Coordinator', sort: 'coordinator', kind: 'number', cell: (it) => it.coordinator },
];

export function Groups({ route }) {
  const { answer, error } = useAnswer('groups', paged(route));
  return html`<${List} title="Groups" find="Find a group" route=${route} answer=${answer} error=${error}
    columns=${groups} rows=${answer?.groups} empty="No groups." />`;
}

const TOPIC_GROUPS_MAX = 20;

/** The groups with offsets in a topic, by descending lag in that topic. */
export function TopicGroups({ path }) {
  const { answer, error } = useAnswer(`${path}/groups`, { sort: 'lag', descending: true, per_page: TOPIC_GROUPS_MAX }, 10);
  const columns = groups.map(({ title, kind, cell }) => ({ title, kind, cell }));
  return html`<h2>Consumer groups</h2>
    <${Problem} text=${error || answer?.lacks} />
    ${answer && html`<${Table} label="Consumer groups" columns=${columns} rows=${answer.groups} empty="No group that you can describe has offsets in this topic." />`}
    ${answer?.all > TOPIC_GROUPS_MAX && html`<p class="quiet">Not shown: ${counted(answer.all - TOPIC_GROUPS_MAX, 'more group')}.</p>`}`;
}

const offsets = [
  { title: 'Topic', sort: 'topic', cell: (it) => html`<a href=${address(['topics', it.topic])}>${it.topic}</a>` },
  { title: 'Partition', sort: 'partition', kind: 'number', cell: (it) => it.partition },
  { title: 'Committed offset', sort: 'committed', kind: 'number', cell: (it) => number(it.committed) },
  { title: 'End offset', sort: 'end', kind: 'number', cell: (it) => number(it.end) },
  { title: 'Lag (records)', sort: 'lag', kind: 'number', cell: (it) => number(it.lag) },
  { title: 'Lag (time)', sort: 'lag_seconds', kind: 'number', cell: (it) => seconds(it.lag_seconds) },
  { title: 'Expired unread', sort: 'expired', kind: 'number', cell: (it) => flag(it.expired) },
  { title: 'Consumer', cell: (it) => (it.owner ? `${it.owner.client_id} at ${it.owner.host}` : 'none') },
  { title: 'Last fetch', sort: 'fetched_seconds_ago', kind: 'number', cell: (it) => (it.fetched_seconds_ago === null ? '–' : `${seconds(it.fetched_seconds_ago)} ago`) },
];

const blocking = (it) => html`${it.key === null ? 'The key' : html`<code>${it.key}</code>`} at offset ${it.offset} blocks ${counted(it.records, 'record')}`;

const waiting = [
  { title: 'Partition', cell: (it) => `${it.topic}-${it.partition}` },
  { title: 'Blocking key', kind: 'long', cell: (it) => (it.waiting.blocking_key ? blocking(it.waiting.blocking_key) : '–') },
  { title: 'For backoff', kind: 'number', cell: (it) => number(it.waiting.backoff) },
  { title: 'For key', kind: 'number', cell: (it) => number(it.waiting.key) },
  { title: 'For timestamp', kind: 'number', cell: (it) => number(it.waiting.timestamp) },
  { title: 'Limit', cell: (it) => (it.waiting.limit_reached ? html`<b class="bad">reached</b>` : '–') },
];

const Waiting = ({ of }) => html`<h2>Waiting records</h2>
  <ul class="facts">
    ${['backoff', 'key', 'timestamp'].map((reason) => html`<li><b>${number(of[reason])}</b> for ${reason}</li>`)}
  </ul>
  ${of.at_limit > 0 && html`<${Problem} text=${`The limit of waiting records is reached in ${counted(of.at_limit, 'partition')}, so later records are delayed.`} />`}
  <${Table} label="Waiting records" columns=${waiting} rows=${of.partitions} />
  ${of.all > of.partitions.length && html`<p class="quiet">Not shown: ${counted(of.all - of.partitions.length, 'more partition')}.</p>`}`;

const member = (it) => html`<span title=${it.member_id}>${it.instance_id ?? it.client_id ?? it.member_id} at ${it.host}</span>`;

const rebalances = [
  { title: 'Time', cell: (it) => moment(it.at_ms) },
  { title: 'Reason', cell: (it) => it.reason },
  { title: 'Member', kind: 'long', cell: (it) => (it.member_id ? member(it) : '–') },
  { title: 'Epoch', kind: 'number', cell: (it) => it.epoch },
  { title: 'Client reason', kind: 'long', cell: (it) => it.client_reason ?? '–' },
];

function pauseFact({ cannot_pause, draining }) {
  if (cannot_pause) return html`<li><b>Paused</b> and admits no members until it is resumed</li>`;
  return html`<li><b>Paused</b> ${draining ? `but not drained: ${draining}` : 'and drained'}</li>`;
}

function Pause({ name, paused, again }) {
  const send = async () => {
    await change('PATCH', `groups/${encodeURIComponent(name)}`, { paused: !paused });
    again();
    return paused ? 'Resumed the group.' : 'Paused the group. Its members finish their current records.';
  };
  const verb = paused ? 'Resume' : 'Pause';
  return html`<${Change} title="${verb} the group" button=${verb} danger=${!paused} send=${send} />`;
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
        ${answer.pause && pauseFact(answer.pause)}
        <li><b>${number(answer.members)}</b> ${answer.members === 1 ? 'member' : 'members'}</li>
        <li><b>${counted(answer.lag, 'record')}</b> lag</li>
        <li><b>${seconds(answer.lag_seconds)}</b> time lag</li>
        ${answer.expired > 0 && html`<li><b class="bad">${counted(answer.expired, 'record')}</b> expired unread</li>`}
      </ul>
      <${GroupLag} name=${name} />
      ${answer.waiting && html`<${Waiting} of=${answer.waiting} />`}
      <div class="head">
        <h2>Partitions</h2>
        <${Finder} route=${route} label="Find a topic" />
      </div>
      <${Table} label="Offsets by partition" columns=${offsets} rows=${answer.offsets} route=${route}
        empty=${answer.all ? 'No matching topics.' : 'The group has no committed offsets.'} />
      <${Pages} route=${route} found=${answer.found} />
      ${answer.rebalances &&
      html`<h2>Latest rebalances</h2>
        <${Table} label="Latest rebalances" columns=${rebalances} rows=${answer.rebalances} empty="The current coordinator has no record of a rebalance." />`}
      ${allows(known, 'configs') && (answer.protocol === 'share' || answer.pause) && html`<${Pause} name=${name} paused=${Boolean(answer.pause)} again=${again} />`}
      ${allows(known, 'offsets') && html`<${Reset} name=${name} again=${again} />`}
    `}
  `;
}
