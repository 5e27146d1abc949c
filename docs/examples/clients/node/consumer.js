// Prints orders until Ctrl-C, and commits their offsets after it has processed them.
import { Consumer, stringDeserializers } from '@platformatic/kafka';

const consumer = new Consumer({
  clientId: 'billing',
  bootstrapBrokers: ['127.0.0.1:9092'],
  groupId: 'billing-node',
  deserializers: stringDeserializers,
  autocommit: false,
});
try {
  const stream = await consumer.consume({
    topics: ['orders'],
    mode: 'committed',
    fallbackMode: 'earliest',
  });
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => stream.close());

  for await (const message of stream) {
    console.log(`${message.key}: ${message.value}`);
    // A commit takes a round trip. For more throughput, commit once per batch of records.
    await message.commit();
  }
} finally {
  await consumer.close(true); // Leaves the group.
}
