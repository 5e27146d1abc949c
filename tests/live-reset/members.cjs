// The driver of the JavaScript clients; see main.py.
const [bootstrap, client, ...modes] = process.argv.slice(2);
const brokers = bootstrap.split(',');
const topic = 'orders';

async function report(group, partition, { offset, value }) {
  console.log(`${group} ${partition} ${offset}`);
  const left = Number(value.toString()) * 1000 - Date.now();
  if (left > 0) await new Promise((resolve) => setTimeout(resolve, left));
}

async function consume(group, consumer) {
  await consumer.connect();
  await consumer.subscribe({ topic });
  await consumer.run({ eachMessage: async ({ partition, message }) => report(group, partition, message) });
}

const members = {
  kafkajs(groupId) {
    const { Kafka } = require('kafkajs');
    const logCreator = () => (entry) => console.error(JSON.stringify(entry.log));
    return consume(groupId, new Kafka({ brokers, logCreator }).consumer({ groupId }));
  },

  'confluent-js'(groupId, instance) {
    const { Kafka, logLevel } = require('@confluentinc/kafka-javascript').KafkaJS;
    const settings = { 'bootstrap.servers': bootstrap, kafkaJS: { groupId, logLevel: logLevel.NOTHING } };
    if (instance) settings['group.instance.id'] = instance;
    if (groupId.includes('consumer')) settings['group.protocol'] = 'consumer';
    if (groupId.includes('cooperative')) settings['partition.assignment.strategy'] = 'cooperative-sticky';
    return consume(groupId, new Kafka().consumer(settings));
  },

  async platformatic(groupId, groupInstanceId) {
    const { Consumer } = require('@platformatic/kafka');
    const groupProtocol = groupId.includes('consumer') ? 'consumer' : 'classic';
    const settings = { clientId: groupId, bootstrapBrokers: brokers, groupId, groupProtocol, groupInstanceId };
    if (groupId.includes('cooperative')) settings.protocols = [{ name: 'cooperative-sticky', version: 3 }];
    // The client ends its stream after some connection errors, so the application starts again.
    for (;;) {
      const consumer = new Consumer(settings);
      try {
        for await (const record of await consumer.consume({ topics: [topic], mode: 'committed' })) {
          await report(groupId, record.partition, record);
        }
      } catch (error) {
        console.error(new Date(), groupId, error);
      }
      await consumer.close(true).catch(console.error);
    }
  },
};

for (const mode of modes) {
  for (const name of ['a', 'b']) members[client](`${client}.${mode}`, mode.includes('static') ? name : undefined);
}
