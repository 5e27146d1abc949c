// The workers of kafkajs. ../workers.py describes the commands and events.
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { CompressionCodecs, CompressionTypes, Kafka } = require('kafkajs');

// franz-go compresses with Snappy by default.
CompressionCodecs[CompressionTypes.Snappy] = require('kafkajs-snappy');

// Standard output is reserved for events.
const logCreator = () => ({ log }) => console.error(JSON.stringify(log));

async function produce(kafka, worker) {
  const { name, topic, option, report } = worker;
  const producer = kafka.producer();
  const admin = kafka.admin();
  await Promise.all([producer.connect(), admin.connect()]);
  const { partitions } = (await admin.fetchTopicMetadata({ topics: [topic] })).topics[0];
  await admin.disconnect();
  for (let sent = 0, sends = 0; worker.isRunning; ) {
    const sequences = Array.from({ length: Math.min(50, worker.requested - sent) }, () => sent++);
    if (sequences.length === 0) {
      await sleep(50);
      continue;
    }
    // If a send has several partitions, its retry skips a broker that has already responded, even
    // if that broker has become the leader. The client would lose records on any cluster.
    const partition = sends++ % partitions.length;
    const messages = sequences.map((it) => ({ partition, key: `${name}:${it}`, value: Buffer.alloc(worker.size) }));
    await producer.send({ topic, messages, acks: option === 'default' ? undefined : Number(option) }).then(
      () => sequences.forEach((it) => report('acked', it)),
      (error) => sequences.forEach((it) => report('failed', it, error)),
    );
  }
  await producer.disconnect();
}

async function consume(kafka, worker) {
  const { topic, group, report } = worker;
  const consumer = kafka.consumer({ groupId: group });
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => report('owns', ...(payload.memberAssignment[topic] ?? [])));
  consumer.on(consumer.events.CRASH, ({ payload }) => report('error', payload.error));
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ partition, message }) => report('read', partition, message.key) });
  while (worker.isRunning) await sleep(200);
  await consumer.disconnect();
}

function start(name, role, topic, group, option) {
  const report = (...words) => console.log([name, ...words].join(' ').replaceAll('\n', ' '));
  const worker = { name, topic, group, option, report, requested: 0, isRunning: true };
  const kafka = new Kafka({ clientId: name, brokers: process.argv[3].split(','), logCreator });
  const run = { produce, consume }[role];
  run(kafka, worker).catch((error) => report('error', error)).finally(() => report('stopped'));
  return worker;
}

const workers = {};
createInterface({ input: process.stdin }).on('close', () => process.exit()).on('line', (line) => {
  const [command, name, ...words] = line.split(' ');
  if (command === 'start') workers[name] = start(name, ...words);
  else if (command === 'send') [workers[name].size, workers[name].requested] = words.map(Number);
  else workers[name].isRunning = false;
});
