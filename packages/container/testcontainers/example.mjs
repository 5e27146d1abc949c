// A broker for one test, by Testcontainers. package.json has the libraries, `make container` makes
// the image.
import { KafkaContainer } from '@testcontainers/kafka'
import kafkajs from 'kafkajs'

await using broker = await new KafkaContainer('drave-testcontainers:8.0.0').start()
const kafka = new kafkajs.Kafka({
  brokers: [`${broker.getHost()}:${broker.getMappedPort(9093)}`],
  logLevel: kafkajs.logLevel.NOTHING,
})

const producer = kafka.producer()
await producer.connect()
await producer.send({ topic: 'orders', messages: [{ value: 'hello' }] })
await producer.disconnect()

const consumer = kafka.consumer({ groupId: 'readers' })
await consumer.connect()
await consumer.subscribe({ topic: 'orders', fromBeginning: true })
const first = Promise.withResolvers()
await consumer.run({ eachMessage: async ({ message }) => first.resolve(message) })
console.log(`consumed ${(await first.promise).value}`)
await consumer.disconnect()
