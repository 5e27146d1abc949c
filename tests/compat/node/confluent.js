// @confluentinc/kafka-javascript (librdkafka), as members.js, roundtrip.js and cases.js use it.
const { KafkaJS } = require('@confluentinc/kafka-javascript')
const kafkajsTransactions = require('./kafkajs_transactions')
const nameOf = require('./name_of')
const settled = require('./settled')

// A closed consumer's last Metadata request can wait behind its Fetch request. If it allowed topic
// creation, it would recreate a topic that a later case has deleted.
const CONSUMER = { fromBeginning: true, autoCommit: false, allowAutoTopicCreation: false }

class Member {
  received = []
  rebalances = 0
  revoked = 0

  constructor(topic) {
    this.topic = topic
  }

  changed(error, partitions) {
    if (error.code === KafkaJS.ErrorCodes.ERR__ASSIGN_PARTITIONS) this.rebalances++
    else this.revoked += partitions.length
  }

  assignment() {
    return this.consumer.assignment().map(({ partition }) => partition).sort()
  }

  commit(positions) {
    return this.consumer.commitOffsets([...positions].map(([partition, offset]) => ({ topic: this.topic, partition, offset: String(offset) })))
  }

  close() {
    return this.consumer.disconnect()
  }
}

// What its admin client does, call by call.
function adminCases(kafka, name, busy) {
  const admin = kafka.admin()
  const topic = `${name}-topic`
  const groupId = `${name}-group`
  const describe = async () => (await admin.fetchTopicMetadata({ topics: [topic] }))[0].partitions
  const state = async id => `${(await admin.describeGroups([id])).groups[0].members.length} members`
  return {
    'create-topics': async () => {
      await admin.connect()
      return admin.createTopics({ topics: [{ topic, numPartitions: 2, configEntries: [{ name: 'retention.ms', value: '600000' }] }] })
    },
    'create-topics-twice': () => admin.createTopics({ topics: [{ topic, numPartitions: 2 }] }),
    'describe-topics': async () => {
      const found = await settled(describe, found => found.length === 2 && found[0].isr.length === 3)
      return `${found.length} partitions, ${found[0].replicas.length} replicas, ${found[0].isr.length} in sync`
    },
    'list-topics': async () => (await admin.listTopics()).filter(each => each.startsWith(topic)),
    'list-offsets': async () => {
      const producer = kafka.producer()
      await producer.connect()
      await producer.send({ topic, messages: Array.from({ length: 10 }, (_, at) => ({ value: `${at}`, partition: 0 })) })
      await producer.disconnect()
      const { low, high } = (await admin.fetchTopicOffsets(topic)).find(({ partition }) => partition === 0)
      return `${low} ${high}`
    },
    'delete-records': async () => (await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '4' }] })).map(({ lowWatermark }) => lowWatermark),
    'delete-records-beyond': () => admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '11' }] }),
    'describe-consumer-groups': async () => {
      const consumer = kafka.consumer({ kafkaJS: { groupId, ...CONSUMER } })
      await consumer.connect()
      await consumer.subscribe({ topic })
      let read = 0
      await consumer.run({ eachMessage: async () => read++ })
      await settled(() => read, count => count === 6)
      const joined = await state(groupId)
      await consumer.commitOffsets([{ topic, partition: 0, offset: '10' }])
      await consumer.disconnect()
      return `${joined}, then ${await state(groupId)}`
    },
    'describe-consumer-groups-unknown': () => state(`${groupId}-not`),
    'list-consumer-groups': async () => (await admin.listGroups()).groups.filter(each => each.groupId === groupId).length,
    'list-consumer-group-offsets': async () => (await admin.fetchOffsets({ groupId }))[0].partitions.map(({ partition, offset }) => `${partition}=${offset}`),
    'delete-consumer-groups-with-members': () => busy(id => admin.deleteGroups([id])),
    'delete-consumer-groups': async () => (await admin.deleteGroups([groupId])).map(({ errorCode }) => errorCode ?? 0),
    'delete-topics': async () => {
      await admin.deleteTopics({ topics: [topic] })
      return settled(async () => (await admin.listTopics()).includes(topic), isThere => !isThere)
    },
    'delete-topics-unknown': () => admin.deleteTopics({ topics: [`${topic}-not`] }),
  }
}

const transactionSettings = {
  producer: transactional => ({ kafkaJS: transactional ?? {} }),
  consumer: group => ({ kafkaJS: { ...group, fromBeginning: true, autoCommit: false } }),
  group: ({ consumer }) => ({ consumer }),
}

module.exports = bootstrap => {
  const kafka = new KafkaJS.Kafka({ kafkaJS: { brokers: bootstrap.split(','), logLevel: KafkaJS.logLevel.NOTHING } })
  return {
    nameOf,
    admin: (name, busy) => adminCases(kafka, name, busy),
    transactions: kafkajsTransactions(kafka, transactionSettings, nameOf),

    async create(topic, numPartitions) {
      const admin = kafka.admin()
      await admin.connect()
      await admin.createTopics({ topics: [{ topic, numPartitions }] })
      await admin.disconnect()
    },

    async produce(topic, compression, records) {
      const producer = kafka.producer({ 'compression.codec': compression })
      await producer.connect()
      for (let first = 0; first < records.length; first += 500) await producer.send({ topic, messages: records.slice(first, first + 500) })
      await producer.disconnect()
    },

    async join(groupId, topic, protocol, instance) {
      const member = new Member(topic)
      const settings = { kafkaJS: { groupId, ...CONSUMER }, rebalance_cb: (error, partitions) => member.changed(error, partitions) }
      if (protocol === 'consumer') {
        settings['group.protocol'] = 'consumer'
      } else {
        const { roundRobin, cooperativeSticky } = KafkaJS.PartitionAssigners
        settings.kafkaJS.partitionAssigners = [protocol === 'cooperative' ? cooperativeSticky : roundRobin]
      }
      if (instance) settings['group.instance.id'] = instance
      member.consumer = kafka.consumer(settings)
      await member.consumer.connect()
      await member.consumer.subscribe({ topic })
      await member.consumer.run({
        eachMessage: async ({ partition, message }) => {
          member.received.push({ partition, offset: Number(message.offset), key: message.key.toString(), value: message.value.toString() })
        },
      })
      return member
    },
  }
}
