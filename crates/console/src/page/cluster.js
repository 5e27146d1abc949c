// @ts-check
// The overview and the broker view.

import { change, useAnswer } from './ask.js';
import { Change, Field, allows } from './change.js';
import { FurthestBehind } from './lag.js';
import { MirrorProblems } from './mirrors.js';
import { Plot, Problem, Sentence, Table, address, bytes, counted, number, rate } from './parts.js';
import { Settings } from './settings.js';
import { moment } from './time.js';
import { html, useMemo } from './vendor/preact.js';

const STATES = { up: 'up', down: 'down', no_answer: 'no response' };

const HEALTH = { healthy: 'Healthy', degraded: 'Degraded', not_available: 'Not available' };

/** The cluster's health, and the number of warnings, which do not change the health. */
export function Badge({ answer: { health, cluster } }) {
  const count = cluster.warnings.length;
  const text = count > 0 ? `${HEALTH[health]}, ${counted(count, 'warning')}` : HEALTH[health];
  return html`<a class=${`health ${health}${count > 0 ? ' warned' : ''}`} href="#/">${text}</a>`;
}

const broker = [
  { title: 'Broker', cell: (it) => html`<a href=${address(['brokers', String(it.id)])}>${it.id}</a>` },
  { title: 'Address', cell: (it) => it.address || '–' },
  { title: 'State', cell: (it) => html`<span class=${`state ${it.state}`}>${STATES[it.state] || it.state}</span>` },
  { title: 'Leaders', kind: 'number', cell: (it) => number(it.leads) },
  { title: 'Replicas', kind: 'number', cell: (it) => number(it.replicas) },
  { title: 'Out of sync', kind: 'number', cell: (it) => number(it.behind) },
  {
    title: 'Catching up',
    kind: 'number',
    cell: (it) =>
      it.catching_up
        ? html`<progress aria-label="Replicas that have caught up" max=${it.groups} value=${it.groups - it.catching_up}></progress> ${number(it.catching_up)}`
        : number(it.catching_up),
  },
  {
    title: 'Disk free',
    kind: 'number',
    cell: (it) =>
      it.disk_bytes
        ? html`${bytes(it.disk_free_bytes)} <progress aria-label="Disk free" max=${it.disk_bytes} value=${it.disk_free_bytes}></progress>`
        : '–',
  },
  { title: 'Rack', cell: (it) => it.rack || '–' },
];

const PLOTS = [
  ['Bytes in', 'received', rate],
  ['Bytes out', 'sent', rate],
  ['Produce latency (p99)', 'produce_p99_ms', (value) => `${number(value)} ms`],
  ['CPU (cores)', 'cores', (value) => value.toFixed(2)],
];

/** Samples of all brokers at common times. */
function alignSamples({ brokers, interval_seconds: interval }) {
  const at = (sample) => Math.round(sample.at_ms / 1000 / interval) * interval;
  const lines = Object.entries(brokers).map(([id, samples]) => ({
    name: `Broker ${id}`,
    samples: new Map(samples.map((it) => [at(it), it])),
  }));
  const times = [...new Set(lines.flatMap(({ samples }) => [...samples.keys()]))].sort((a, b) => a - b);
  // The others have not come to the end of the last interval yet.
  if (lines.some(({ samples }) => samples.size > 0 && !samples.has(times.at(-1)))) times.pop();
  const values = (field) =>
    lines.map(({ name, samples }) => ({ name, values: times.map((time) => samples.get(time)?.[field] ?? null) }));
  return { times, values };
}

function Plots({ only }) {
  const { answer, error } = useAnswer('history');
  const drawn = useMemo(() => {
    if (!answer) return null;
    const brokers = Object.entries(answer.brokers).filter(([id]) => !only || id === only);
    return alignSamples({ ...answer, brokers: Object.fromEntries(brokers) });
  }, [answer, only]);
  if (!drawn) return html`<${Problem} text=${error} />`;
  if (drawn.times.length < 2) return html`<p class="quiet">Charts appear a few seconds after a broker starts.</p>`;
  return html`<div class="plots">
    ${PLOTS.map(
      ([title, field, show]) =>
        html`<${Plot} key=${field} title=${title} times=${drawn.times} lines=${drawn.values(field)} show=${show} />`,
    )}
  </div>`;
}

const Fact = ({ value, of, bad }) => html`<li class=${bad ? 'bad' : ''}><b>${value}</b> ${of}</li>`;

const moving = [
  { title: 'Partition', cell: (it) => html`<a href=${address(['topics', it.topic])}>${it.topic}</a>-${it.partition}` },
  { title: 'From', cell: (it) => it.removing.join(', ') || '–' },
  { title: 'To', cell: (it) => it.adding.join(', ') || '–' },
  {
    title: 'Copied',
    cell: (it) => html`<progress aria-label="Copied" max=${it.total_bytes || 1} value=${it.copied_bytes}></progress>
      ${bytes(it.copied_bytes)} of ${bytes(it.total_bytes)}`,
  },
  { title: 'Blocked by', cell: (it) => it.waits_for.join('; ') || '–' },
];

function Moves({ known }) {
  const { answer, again } = useAnswer('moves');
  const cancel = async ({ topic }) => {
    const { partitions } = await change('DELETE', `topics/${encodeURIComponent(topic)}/moves`);
    again();
    return `Cancelled the reassignment of ${counted(partitions, 'partition')} of ${topic}.`;
  };
  const partitions = Object.entries(answer?.moving ?? {}).flatMap(([topic, all]) => all.map((it) => ({ topic, ...it })));
  if (partitions.length === 0) return null;
  return html`<h2>Reassignments</h2>
    <${Table} label="Reassignments in progress" columns=${moving} rows=${partitions.slice(0, 50)} />
    ${answer.topics > 20 && html`<p class="quiet">Not shown: reassignments of ${counted(answer.topics - 20, 'more topic')}.</p>`}
    ${allows(known, 'moves') &&
    html`<${Change} title="Cancel a topic's reassignments" button="Cancel" send=${cancel}>
      <${Field} label="Topic" name="topic" required defaultValue=${partitions[0].topic} />
    <//>`}`;
}

const Sentences = ({ title, all }) => html`<div>
  <h2>${title}</h2>
  <ul>
    ${all.map((text) => html`<li><${Sentence} text=${text} /></li>`)}
  </ul>
</div>`;

const missedErasures = ({ id, erasure }) =>
  erasure?.overdue > 0 &&
  html`<p class="problem"><a href=${address(['brokers', String(id)])}>Broker ${id}</a> has missed ${counted(erasure.overdue, 'erasure deadline')}.</p>`;

export function Overview({ known }) {
  const { answer } = known;
  if (!answer) return html`<p class="quiet">Loading…</p>`;
  const { cluster, reasons, next_steps: steps } = answer;
  const up = cluster.brokers.filter((it) => it.state === 'up').length;
  return html`
    <h1>Overview</h1>
    ${reasons.length + steps.length > 0 &&
    html`<section class=${`reasons ${answer.health}`} aria-label="Problems and next steps">
      ${reasons.length > 0 && html`<${Sentences} title=${HEALTH[answer.health]} all=${reasons} />`}
      ${steps.length > 0 && html`<${Sentences} title="Next steps" all=${steps} />`}
    </section>`}
    <div>${answer.mirrors > 0 && html`<${MirrorProblems} />`}</div>
    <div>${cluster.brokers.map(missedErasures)}</div>
    <ul class="facts">
      <${Fact} value=${`${up} of ${cluster.brokers.length}`} of="brokers up" bad=${up < cluster.brokers.length} />
      <${Fact} value=${number(cluster.topics)} of=${cluster.topics === 1 ? 'topic' : 'topics'} />
      <${Fact} value=${number(cluster.partitions)} of=${cluster.partitions === 1 ? 'partition' : 'partitions'} />
      <${Fact} value=${number(cluster.without_leader)} of="without leader" bad=${cluster.without_leader > 0} />
      <${Fact} value=${number(cluster.under_replicated)} of="under-replicated" bad=${cluster.under_replicated > 0} />
    </ul>
    ${cluster.topics === 0 &&
    html`<p>
      There are no topics yet. Produce a record with <code>echo hello | drave produce orders</code>, or connect a Kafka client to
      <code> ${cluster.brokers.find((it) => it.address)?.address}</code>.
    </p>`}
    <${Plots} />
    <h2>Brokers</h2>
    <${Table} label="Brokers" columns=${broker} rows=${cluster.brokers} />
    <${Moves} known=${known} />
    <${FurthestBehind} />
  `;
}

const deletion = [
  { title: 'Deletion', cell: (it) => it.title },
  { title: 'Records of', cell: (it) => it.subject },
  { title: 'Deleted', cell: (it) => moment(it.deleted_at_ms) },
  { title: 'Deadline', cell: (it) => moment(it.deadline_ms) },
];

function Erasure({ line }) {
  const rows = [
    { title: 'Oldest', ...line.erasure.oldest },
    { title: 'Most urgent', ...line.erasure.most_urgent },
  ].filter((it) => it.subject);
  return html`<h2>Pending erasures</h2>
    ${missedErasures(line)}
    <${Table} label="Pending erasures" columns=${deletion} rows=${rows} />`;
}

export function Broker({ route, known }) {
  const id = route.path[1];
  const path = `brokers/${encodeURIComponent(id)}`;
  const alter = allows(known, 'configs') && ((configs) => change('PATCH', path, { configs }));
  const line = known.answer?.cluster.brokers.find((it) => String(it.id) === id);
  return html`
    <h1>Broker ${id}</h1>
    ${line && html`<${Table} label="State" columns=${broker} rows=${[line]} />`}
    <div>${line?.refuses_because.map((reason) => html`<${Problem} text=${`This broker rejects produce requests: ${reason}`} />`)}</div>
    <${Plots} only=${id} />
    ${line?.erasure && html`<${Erasure} line=${line} />`}
    <${Settings} path=${path} alter=${alter} />
    ${line && html`<p class="quiet">${counted(line.groups ?? 0, 'replica')}, including those of the coordinator and metadata groups.</p>`}
  `;
}
