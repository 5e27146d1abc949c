// @ts-check
// The topic list and the topic view.

import { change, useAnswer } from './ask.js';
import { Change, Field, allows, typed } from './change.js';
import { TopicGroups } from './groups.js';
import { List, Pages, Problem, Table, address, bytes, counted, figure, flag, number, paged } from './parts.js';
import { MODES } from './remote.js';
import { TopicSubjects } from './schemas.js';
import { Settings } from './settings.js';
import { moment } from './time.js';
import { html, useRef } from './vendor/preact.js';

const size = (title, field) => ({ title, sort: field, kind: 'number', cell: (it) => bytes(it[field]) });
const sizes = (hasBucket) => (hasBucket ? [size('Local size', 'bytes'), size('Remote size', 'remote_bytes')] : [size('Size', 'bytes')]);

/** The partitions of this topic stand for the coordinators, and have no records. */
const OFFSETS_TOPIC = '__consumer_offsets';
const RECORDS_NOTE = 'Record counts come from offsets, so they include transaction markers, aborted records and records that compaction removed.';

const topics = (hasBucket) => [
  { title: 'Topic', sort: 'name', cell: (it) => html`<a href=${address(['topics', it.name])}>${it.name}</a>` },
  { title: 'Partitions', sort: 'partitions', kind: 'number', cell: (it) => number(it.partitions) },
  { title: 'Replication factor', sort: 'replication_factor', kind: 'number', cell: (it) => it.replication_factor },
  { title: 'Records', kind: 'number', cell: (it) => (it.name === OFFSETS_TOPIC ? '–' : figure(it.records)) },
  ...sizes(hasBucket),
  { title: 'Without leader', sort: 'without_leader', kind: 'number', cell: (it) => flag(it.without_leader) },
  { title: 'Under-replicated', sort: 'under_replicated', kind: 'number', cell: (it) => flag(it.under_replicated) },
  {
    title: 'Contents',
    cell: (it) => !it.internal && html`<a href=${address(['topics', it.name, 'records'])}>Browse</a>`,
  },
];

function NewTopic({ again }) {
  const create = async ({ name, partitions, replicas }) => {
    const made = await change('POST', 'topics', { name, partitions: typed(partitions), replication_factor: typed(replicas) });
    again();
    return html`<a href=${address(['topics', made.topic])}>${made.topic}</a> has ${counted(made.partitions, 'partition')}.`;
  };
  return html`<${Change} title="New topic" button="Create" send=${create}>
    <${Field} label="Name" name="name" required />
    <${Field} label="Partitions" name="partitions" type="number" min="1" placeholder="default" />
    <${Field} label="Replication factor" name="replicas" type="number" min="1" placeholder="default" />
  <//>`;
}

export function Topics({ route, known }) {
  const { answer, error, again } = useAnswer('topics', paged(route));
  const columns = topics(answer?.topics.some((it) => 'remote_bytes' in it));
  return html`<${List} title="Topics" find="Find a topic" route=${route} answer=${answer} error=${error}
    columns=${columns} rows=${answer?.topics} empty="No topics.">
    ${answer?.internal > 0 && html`<p class="quiet">${counted(answer.all - answer.internal, 'topic')} and ${counted(answer.internal, 'internal topic')}</p>`}
    ${allows(known, 'topics') && html`<${NewTopic} again=${again} />`}
  <//>
  ${answer?.found > 0 && html`<p class="quiet">${RECORDS_NOTE}</p>`}`;
}

function TopicChanges({ name, known, again }) {
  const path = `topics/${encodeURIComponent(name)}`;
  const addPartitions = async ({ partitions }) => {
    await change('PATCH', path, { partitions: typed(partitions) });
    again();
    return `The topic now has ${counted(typed(partitions), 'partition')}.`;
  };
  const move = async ({ partition, brokers }) => {
    await change('POST', `${path}/moves`, { partitions: { [partition]: brokers.match(/\d+/g).map(Number) } });
    again();
    return html`Started reassigning partition ${partition}. See <a href="#/">the overview</a> for progress.`;
  };
  const remove = async () => {
    await change('DELETE', path);
    location.hash = address(['topics']);
    return '';
  };
  return html`
    ${allows(known, 'moves') &&
    html`<${Change} title="Reassign a partition" button="Reassign" send=${move}>
      <${Field} label="Partition" name="partition" type="number" min="0" required />
      <${Field} label="Brokers (preferred leader first)" name="brokers" required pattern="[0-9]+([, ]+[0-9]+)*" placeholder="4, 2, 3" />
    <//>`}
    ${allows(known, 'topics') &&
    html`<${Change} title="Add partitions" button="Add" send=${addPartitions}>
        <${Field} label="New partition count" name="partitions" type="number" min="2" required />
      <//>
      <${Change} title="Delete the topic" button="Delete topic and records" danger send=${remove}>
        <${Field} label=${`Type ${name} to confirm`} name="name" required pattern=${name.replace(/[.]/g, '[.]')} />
      <//>`}
  `;
}

function holdStatus(it) {
  if (it.holder === 'mirror') return 'until the promotion';
  if (it.holder === 'restore') return it.until_ms ? `until ${moment(it.until_ms)}` : 'the restore is running';
  if (it.unavailable > 0) return html`<b class="bad">the coordinator is unavailable</b>`;
  if (it.without_offset > 0) return html`<b class="bad">no offset in ${it.without_offset} of ${counted(it.partitions, 'partition')}</b>`;
  return 'until consumed';
}

const holds = [
  { title: 'Held by', cell: (it) => (it.group ? html`<a href=${address(['groups', it.group])}>group ${it.group}</a>` : it.holder) },
  { title: 'Size', kind: 'number', cell: (it) => bytes(it.bytes) },
  { title: 'Status', cell: holdStatus },
];

function RetentionHolds({ path, alter }) {
  const { answer, error, isForbidden, again } = useAnswer(`${path}/holds`, {}, 10);
  const [rows, problem] = [answer?.holds ?? [], error || answer?.lacks];
  if (isForbidden || (rows.length === 0 && !problem)) return null;
  const end = async () => {
    await alter({ 'drave.retention.hold': null });
    again();
    return 'The hold has ended.';
  };
  return html`<h2>Retention holds</h2>
    <${Problem} text=${problem} />
    <${Table} label="Retention holds" columns=${holds} rows=${rows} empty="Unknown." />
    ${alter &&
    rows.some((it) => it.until_ms) &&
    html`<${Change} title="End the hold of the restore" button="Delete expired records" danger send=${end}>
      <span class="line">Retention then deletes the records that have expired by their original timestamps, even if they are unread.</span>
    <//>`}`;
}

const RATE_WINDOW_MS = 60_000;

/** Records per second, from the responses of the last minute; null until there are two. */
function useRate(answer) {
  const samples = useRef([]);
  const { id, sampled_ms: ms, next_offsets_sum: sum } = answer ?? {};
  if (typeof sum !== 'number') return null;
  // The offsets of a recreated topic start again at 0.
  samples.current = samples.current.filter((it) => it.id === id && it.sum <= sum && it.ms < ms && it.ms >= ms - RATE_WINDOW_MS);
  const [first] = samples.current;
  samples.current.push({ id, ms, sum });
  if (!first) return null;
  const rate = ((sum - first.sum) * 1000) / (ms - first.ms);
  return Number(rate.toFixed(rate < 10 ? 2 : 0));
}

export function Topic({ route, known }) {
  const name = route.path[1];
  const path = `topics/${encodeURIComponent(name)}`;
  const { answer, error, again } = useAnswer(path, paged(route));
  const alter = allows(known, 'configs') && !answer?.internal && ((configs) => change('PATCH', path, { configs }));
  const look = (partition) => address(['topics', name, 'records'], { partition });
  const rate = useRate(answer);
  const mode = MODES[answer?.remote_mode];
  const partitions = [
    { title: 'Partition', sort: 'partition', cell: (it) => html`<a href=${look(it.partition)}>${it.partition}</a>` },
    { title: 'Leader', sort: 'leader', kind: 'number', cell: (it) => it.leader ?? html`<b class="bad">none</b>` },
    {
      title: 'Replicas',
      sort: 'in_sync',
      cell: (it) =>
        it.replicas.map((id) => {
          const behind = !it.in_sync.includes(id);
          return html`<span class=${behind ? 'replica bad' : 'replica'} title=${behind ? 'not in sync' : 'in sync'}>${id}</span>`;
        }),
    },
    { title: 'First offset', sort: 'first_offset', kind: 'number', cell: (it) => number(it.first_offset) },
    ...(mode ? [{ title: 'First local offset', sort: 'first_local_offset', kind: 'number', cell: (it) => number(it.first_local_offset) }] : []),
    { title: 'Next offset', sort: 'next_offset', kind: 'number', cell: (it) => number(it.next_offset) },
    ...sizes(mode),
    ...(mode ? [size('Pending upload', 'pending_bytes')] : []),
  ];
  return html`
    <div class="head">
      <h1>${name}</h1>
      <a class="button" href=${address(['topics', name, 'records'])}>Records</a>
    </div>
    <${Problem} text=${error} />
    ${answer &&
    html`
      <p class="quiet">${counted(answer.all, 'partition')}${answer.internal ? ', internal' : ''}${mode ? `, ${mode}` : ''}, id ${answer.id}</p>
      <ul class="facts">
        <li title=${RECORDS_NOTE}>
          <b>${number(answer.records)}</b> ${answer.records === 1 ? 'record' : 'records'}
        </li>
        <li title="Average over up to one minute, while this page is open"><b>${number(rate)}</b> records/s produced</li>
      </ul>
      ${!answer.internal && html`<${TopicSubjects} path=${path} />`}
      ${!answer.internal && html`<${TopicGroups} path=${path} />`}
      ${!answer.internal && html`<${RetentionHolds} path=${path} alter=${alter} />`}
      <h2>Partitions</h2>
      <${Table} label="Partitions" columns=${partitions} rows=${answer.partitions} route=${route} />
      <${Pages} route=${route} found=${answer.found} />
      <${Settings} path=${`${path}/configs`} alter=${alter} />
      ${!answer.internal && html`<${TopicChanges} name=${name} known=${known} again=${again} />`}
    `}
  `;
}
