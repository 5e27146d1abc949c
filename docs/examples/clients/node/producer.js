// Writes ten orders, and fails unless all of them are acknowledged.
import { compatibilityPartitioner, Producer, stringSerializers } from '@platformatic/kafka';

const producer = new Producer({
  clientId: 'orders',
  bootstrapBrokers: ['127.0.0.1:9092'],
  serializers: stringSerializers,
  // Implies acks=all. Without a limit, an idempotent producer would retry forever.
  idempotent: true,
  retries: 30,
  // Maps each key to the same partition as the Java client does.
  partitioner: compatibilityPartitioner,
});
const messages = Array.from({ length: 10 }, (_, order) => ({
  topic: 'orders',
  key: `customer-${order % 5}`,
  value: `order ${order} from Node`,
}));
try {
  await producer.send({ messages }); // Throws if a record was not acknowledged.
} finally {
  await producer.close();
}
console.log('delivered 10 orders');
