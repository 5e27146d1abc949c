// @ts-check
// The configs of a topic or a broker, with the source of each value.

import { useAnswer } from './ask.js';
import { ChangeSetting } from './change.js';
import { Table, bytes, counted, number } from './parts.js';
import { html } from './vendor/preact.js';

const SOURCES = {
  topic: 'set for the topic',
  broker: 'set for the broker',
  all_brokers: 'set for all brokers',
  config_file: 'static broker config',
};

const DURATIONS = { day: 86_400_000, hour: 3_600_000, minute: 60_000, second: 1000 };

/** A duration or size in the largest unit that fits; null for other values. */
function readable({ name, value }) {
  const amount = Number(value);
  // Kafka writes "unlimited" as the largest 64-bit integer.
  if (!Number.isSafeInteger(amount) || amount < 1000) return null;
  if (name.split('.').includes('bytes')) return bytes(amount);
  const unit = name.endsWith('.ms') && Object.entries(DURATIONS).find(([, ms]) => amount % ms === 0);
  return unit ? counted(amount / unit[1], unit[0]) : null;
}

const columns = [
  { title: 'Config', cell: (it) => it.name },
  { title: 'Value', cell: (it) => (readable(it) ? html`${readable(it)} <code class="quiet">${it.value}</code>` : html`<code>${it.value}</code>`) },
  { title: 'Source', cell: (it) => SOURCES[it.source] || it.source },
];

/** With `alter` they can be changed here. */
export function Settings({ path, alter }) {
  const { answer, error, again } = useAnswer(path, {}, 30);
  const send = async (configs) => {
    await alter(configs);
    again();
  };
  return html`<h2>Configs</h2>
    ${error && html`<p class="quiet">${error}</p>`}
    ${answer &&
    html`<${Table} label="Configs" columns=${columns} rows=${answer.configs} empty="All configs have their default values." />
      <details class="change">
        <summary>Default configs (${number(answer.defaults.length)})</summary>
        <${Table} label="Default configs" columns=${columns} rows=${answer.defaults} />
      </details>`}
    ${alter && html`<${ChangeSetting} send=${send} />`}`;
}
