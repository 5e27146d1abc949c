// @ts-check
// The records view: browses, searches and tails a topic.

import { ask } from './ask.js';
import { allows } from './change.js';
import { Copy, save, storedLines } from './export.js';
import { Problem, address, bytes, counted, number } from './parts.js';
import { NewRecord } from './produce.js';
import { moment, withZone } from './time.js';
import { html, useEffect, useLayoutEffect, useRef, useState } from './vendor/preact.js';

const SHOWN_MAX = 1000;

/** Numbers as Java writes them happen to be text, of letters that nobody can read. */
const isReadable = (content) => typeof content === 'string' && !/[^\P{Cc}\t\n\r]/u.test(content);

/** Bytes that are no text come as base64. */
function text(content) {
  if (content === null || isReadable(content)) return content;
  const raw = typeof content === 'string' ? new TextEncoder().encode(content) : Array.from(atob(content.base64), (it) => it.charCodeAt(0));
  return Array.from(raw, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/** JSON with a line for each value. Numbers stay as they are written: JavaScript would round long ones. */
function indented(content) {
  const shown = text(content);
  try {
    JSON.parse(shown);
  } catch {
    return shown;
  }
  const parts = shown.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
  let depth = 0;
  let lines = '';
  const newLine = () => `\n${'  '.repeat(depth)}`;
  parts.forEach((part, at) => {
    if (part === '{' || part === '[') {
      depth += 1;
      lines += '}]'.includes(parts[at + 1]) ? part : part + newLine();
    } else if (part === '}' || part === ']') {
      depth -= 1;
      lines += '{['.includes(parts[at - 1]) ? part : newLine() + part;
    } else {
      lines += part === ',' ? part + newLine() : part === ':' ? ': ' : part;
    }
  });
  return lines;
}

function Value({ content }) {
  if (content === null) return html`<i class="quiet">null</i>`;
  return html`<span class=${isReadable(content) ? '' : 'hex'}>${text(content)}</span>`;
}

/** The schema of a key or value, and why decoding failed. */
const bySchema = (schema) => schema && `, schema ${schema.id ?? schema.guid ?? 'unknown'}${schema.problem ? `: ${schema.problem}` : ''}`;

function Details({ topic, record }) {
  const [whole, setWhole] = useState(record);
  const [problem, setProblem] = useState('');
  useEffect(() => {
    if (!record.cut) return;
    wholeOf(topic, record).then(setWhole, (error) => setProblem(error.message));
  }, []);
  const copy = (part) => !whole.cut && whole[part] !== null && html`<${Copy} what=${part} load=${() => text(whole[part])} />`;
  return html`<p class="quiet copies">
    <${Copy} what="time" load=${() => moment(record.timestamp)} />${copy('key')}${copy('value')}
    ${!OUTCOMES[record.transaction] && html`<${Copy} what="record" load=${async () => (await storedLines(topic, [record]))[0]} />`}
  </p>
  <dl>
    <dt>Key${bySchema(whole.key_schema)}</dt>
    <dd><pre tabindex="0">${whole.key === null ? 'null' : indented(whole.key)}</pre></dd>
    <dt>Value, ${bytes(whole.value_bytes)}${bySchema(whole.value_schema)}</dt>
    <dd><pre tabindex="0">${whole.value === null ? 'null' : indented(whole.value)}</pre></dd>
    ${whole.headers.map(
      ([name, value]) => html`<dt>Header ${name}</dt>
        <dd><pre tabindex="0">${value === null ? 'null' : text(value)}</pre></dd>`,
    )}
    ${whole.cut && html`<dt>Only the first MiB is shown.</dt>`}
  </dl>
  <${Problem} text=${problem} />`;
}

/** Explains each transaction outcome other than `committed`. */
const OUTCOMES = {
  aborted: 'The transaction was aborted, so read_committed consumers skip the record.',
  pending: 'This or an earlier transaction was open when the record was read. Search again to see the outcome.',
  unknown: 'The outcome of the transaction could not be determined. Search again to retry.',
};

function Row({ topic, record }) {
  const [open, setOpen] = useState(false);
  return html`<tr>
      <td>
        <button class="plain" aria-expanded=${open} onClick=${() => setOpen(!open)}>${moment(record.timestamp)}</button>
      </td>
      <td class="number">${record.partition}</td>
      <td class="number">${number(record.offset)}</td>
      <td class="cut"><${Value} content=${record.key} /></td>
      <td class="cut wide">
        ${OUTCOMES[record.transaction] && html`<span class=${`outcome ${record.transaction}`}>${record.transaction}</span>`}
        <${Value} content=${record.value} />
      </td>
    </tr>
    ${open &&
    html`<tr>
      <td colspan="5" class="long"><${Details} topic=${topic} record=${record} /></td>
    </tr>`}`;
}

/** The record by itself, which has what a list leaves out. */
const wholeOf = (topic, { partition, offset }) => ask(`topics/${encodeURIComponent(topic)}/records/${partition}/${offset}`);

const pause = () => new Promise((wake) => setTimeout(wake, 1000));

const PLACES = [
  ['newest', 'Newest'],
  ['beginning', 'Beginning'],
  ['end', 'End (live tail)'],
];

export function Records({ route, known }) {
  const topic = route.path[1];
  const { partition = '', key = '', value = '', header = '', expression = '' } = route.query;
  const from = route.query.from || 'newest';
  const [found, setFound] = useState({ records: [], searched: 0 });
  const [problem, setProblem] = useState('');
  // The search that runs; none is an empty one.
  const search = useRef(new AbortController());
  const [isRunning, setRunning] = useState(false);
  const [isSaving, setSaving] = useState(false);
  const isLive = from === 'end';

  const run = async (before, wanted) => {
    search.current.abort();
    const own = new AbortController();
    search.current = own;
    setRunning(true);
    setProblem('');
    let state = before;
    try {
      const most = state.records.length + wanted;
      while (!own.signal.aborted && (isLive || (!state.done && state.records.length < most))) {
        const asked = { partition, key, value, header, expression, count: isLive ? 200 : wanted };
        const start = state.next ? { next: state.next } : { from };
        const answer = await ask(`topics/${encodeURIComponent(topic)}/records`, { ...asked, ...start }, own.signal).catch((error) => {
          // A live tail keeps its position while the broker restarts.
          if (!isLive || !(error instanceof TypeError || error.cause >= 500)) throw error;
          setProblem(`Retrying: ${error instanceof TypeError ? 'the broker is not responding' : error.message}`);
        });
        if (!answer) {
          await pause();
          continue;
        }
        setProblem('');
        const records = isLive ? [...answer.records.reverse(), ...state.records] : [...state.records, ...answer.records];
        const { unread } = state;
        state = { ...answer, records: isLive ? records.slice(0, SHOWN_MAX) : records, searched: state.searched + answer.searched };
        state.unread = answer.unread ? { ...answer.unread, count: answer.unread.count + (unread?.count ?? 0) } : unread;
        state.isStalled = !answer.done && answer.searched === 0;
        setFound(state);
        if (isLive && answer.done) await pause();
      }
    } catch (error) {
      if (!own.signal.aborted) setProblem(error.message);
    }
    if (search.current === own) setRunning(false);
  };
  const stop = () => {
    search.current.abort();
    setRunning(false);
  };
  const asked = JSON.stringify([topic, partition, key, value, header, expression, from]);
  useEffect(() => {
    const nothing = { records: [], searched: 0 };
    setFound(nothing);
    run(nothing, 50);
    return () => search.current.abort();
  }, [asked]);
  // The fields follow the URL. A new form would lose the focus.
  const fields = useRef(null);
  useLayoutEffect(() => fields.current.reset(), [asked]);

  const submit = (event) => {
    event.preventDefault();
    const form = Object.fromEntries(new FormData(event.target));
    const start = withZone(form.place) || form.from;
    const next = address(route.path, { ...form, from: start === 'newest' ? '' : start, place: '' });
    if (next === location.hash) run({ records: [], searched: 0 }, 50);
    else location.hash = next;
  };
  const isNamed = PLACES.some(([name]) => name === from);
  // Saving an aborted record would let `drave produce` turn it into a committed one.
  const saved = found.records.filter((it) => !OUTCOMES[it.transaction]);
  const download = async () => {
    if (isSaving) return;
    setSaving(true);
    await save(topic, saved).catch((error) => setProblem(`No records were saved: ${error.message}. Search again, and then save.`));
    setSaving(false);
  };
  const outcomes = Object.keys(OUTCOMES).filter((outcome) => found.records.some((it) => it.transaction === outcome));
  const all = found.searched + (found.left ?? 0);
  const field = (name, label, current) => html`<label>${label}<input name=${name} defaultValue=${current} autocomplete="off" /></label>`;
  return html`
    <div class="head">
      <h1><a href=${address(['topics', topic])}>${topic}</a> records</h1>
    </div>
    <form ref=${fields} class="search" onSubmit=${submit}>
      <label>From
        <select name="from" onChange=${(event) => (event.target.form.elements.place.value = '')}>
          ${PLACES.map(([name, label]) => html`<option value=${name} defaultSelected=${name === from}>${label}</option>`)}
        </select>
      </label>
      <label>or offset or time
        <input name="place" defaultValue=${isNamed ? '' : from} placeholder="1200, 15m, 2026-12-17 18:00" autocomplete="off" />
      </label>
      <label>Partition<input name="partition" defaultValue=${partition} inputmode="numeric" pattern="[0-9]*" placeholder="all" /></label>
      ${field('key', 'Key contains', key)} ${field('value', 'Value contains', value)} ${field('header', 'Header contains', header)}
      <label class="wide">Expression<input name="expression" defaultValue=${expression} placeholder='value.total > 100 && key.startsWith("eu-")' autocomplete="off" spellcheck="false" /></label>
      <button>Search</button>
    </form>
    ${allows(known, 'produce') && html`<${NewRecord} topic=${topic} />`}
    <${Problem} text=${problem} />
    <p class="status" aria-live="polite">
      ${isRunning && html`<span class="busy"></span>`}
      Searched ${number(found.searched)} of ${number(all)}, ${number(found.records.length)} found.
      ${(isRunning || !found.done) && html`<button class="plain" onClick=${isRunning ? stop : () => run(found, 50)}>${isRunning ? 'Stop' : 'Load more'}</button>`}
      ${saved.length > 0 && html`<button class="plain" onClick=${download}>${isSaving ? 'Saving…' : `Save ${counted(saved.length, 'record')}`}</button>`}
    </p>
    <${Problem} text=${found.unavailable && `Skipped partitions without a leader: ${found.unavailable.map((it) => `${topic}-${it}`).join(', ')}`} />
    ${isRunning && found.isStalled && html`<p class="quiet">Waiting for records. If the topic is tiered, see <a href="#/remote">Remote storage</a>.</p>`}
    ${found.unread && html`<p class="quiet">The filter could not be evaluated on ${counted(found.unread.count, 'record')}: ${found.unread.because}</p>`}
    <div>${outcomes.map((it) => html`<p class="quiet"><span class=${`outcome ${it}`}>${it}</span>${OUTCOMES[it]} Such records are not saved.</p>`)}</div>
    <div class="scroll" tabindex="0" role="region" aria-label="Records">
      <table class="records">
        <thead>
          <tr>
            <th scope="col">Time</th>
            <th scope="col" class="number">Partition</th>
            <th scope="col" class="number">Offset</th>
            <th scope="col">Key</th>
            <th scope="col">Value</th>
          </tr>
        </thead>
        <tbody>
          ${found.records.map((it) => html`<${Row} key=${`${it.partition}-${it.offset}`} topic=${topic} record=${it} />`)}
        </tbody>
      </table>
    </div>
  `;
}
