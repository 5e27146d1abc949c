import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import java.util.stream.*;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.StateRestoreListener;
import org.apache.kafka.streams.processor.api.*;
import org.apache.kafka.streams.state.Stores;

/** The workers of the Java client. ../workers.py describes the commands and events. */
class Driver extends Thread implements ConsumerRebalanceListener, StateRestoreListener {
    private static final Duration POLL = Duration.ofMillis(200);
    // A slow consumer finishes at full speed after SLOW_MS, which shortens the day.
    private static final long SLOW_MS_PER_RECORD = 150, SLOW_MS = 35_000;
    private static String bootstrap;

    private final String role, topic, group, option;
    private volatile int size, requested;
    private volatile boolean isRunning = true;
    private String owned = "";

    private Driver(String[] words) {
        super(words[1]);
        role = words[2];
        topic = words[3];
        group = words[4];
        option = words[5];
    }

    public static void main(String[] arguments) {
        bootstrap = arguments[1];
        var workers = new HashMap<String, Driver>();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var words = lines.nextLine().split(" ");
            var worker = workers.computeIfAbsent(words[1], name -> new Driver(words));
            switch (words[0]) {
                case "start" -> worker.start();
                case "send" -> {
                    worker.size = Integer.parseInt(words[2]);
                    worker.requested = Integer.parseInt(words[3]);
                }
                default -> worker.isRunning = false;
            }
        }
        System.exit(0);
    }

    @Override
    public void run() {
        try {
            switch (role) {
                case "produce" -> produce();
                case "consume", "replay" -> consume("default");
                case "browse" -> consume("false");
                case "slow" -> consumeSlowly();
                case "copy" -> repeat(this::copy);
                case "share" -> share();
                case "streams" -> streams();
                default -> throw new IllegalArgumentException(role);
            }
        } catch (Exception error) {
            report("error " + error);
        }
        report("stopped");
    }

    private void report(String event) {
        System.out.println(getName() + " " + event.replace('\n', ' '));
    }

    private static String numbers(Collection<TopicPartition> partitions) {
        return partitions.stream().map(it -> " " + it.partition()).sorted().collect(Collectors.joining());
    }

    private synchronized void reportOwned(Stream<TopicPartition> partitions) {
        var now = numbers(partitions.toList());
        if (!now.equals(owned)) report("owns" + now);
        owned = now;
    }

    private ConsumerRecords<String, String> reportRead(ConsumerRecords<String, String> records) {
        records.forEach(it -> report("read " + it.partition() + " " + it.key()));
        return records;
    }

    private void repeat(Runnable step) throws InterruptedException {
        while (isRunning) {
            try {
                step.run();
            } catch (KafkaException error) {
                report("error " + error);
                sleep(100);
            }
        }
    }

    /** Takes names and values in turn, and omits those whose value is "default". */
    private Properties config(String... pairs) {
        var config = new Properties();
        config.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", getName()));
        for (int i = 0; i < pairs.length; i += 2) {
            if (!pairs[i + 1].equals("default")) config.put(pairs[i], pairs[i + 1]);
        }
        return config;
    }

    private Producer<String, String> producer(String... pairs) {
        return new KafkaProducer<>(config(pairs), new StringSerializer(), new StringSerializer());
    }

    private Consumer<String, String> subscribe(String... pairs) {
        var config = config(pairs);
        config.putAll(Map.of("group.id", group, "auto.offset.reset", role.equals("replay") ? "latest" : "earliest"));
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic), this);
        return consumer;
    }

    private void produce() throws InterruptedException {
        try (var producer = producer("acks", option)) {
            for (int sent = 0; isRunning; sleep(50)) {
                while (sent < requested) {
                    int sequence = sent++;
                    producer.send(
                        new ProducerRecord<>(topic, getName() + ":" + sequence, "x".repeat(size)),
                        (stored, error) -> report(error == null ? "acked " + sequence : "failed " + sequence + " " + error));
                }
            }
        }
    }

    private void consume(String commits) throws InterruptedException {
        try (var consumer = subscribe("group.protocol", option, "enable.auto.commit", commits)) {
            repeat(() -> reportRead(consumer.poll(POLL)));
        }
    }

    /** Without a group, no heartbeat thread reads the next response while the records are processed. */
    private void consumeSlowly() throws InterruptedException {
        var config = config("max.partition.fetch.bytes", option, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList());
            for (long end = System.currentTimeMillis() + SLOW_MS; isRunning; ) {
                long work = SLOW_MS_PER_RECORD * reportRead(consumer.poll(POLL)).count();
                sleep(Math.max(0, Math.min(work, end - System.currentTimeMillis())));
            }
        }
    }

    /** After an error, new clients continue at the committed offsets. */
    private void copy() {
        try (var producer = producer("transactional.id", getName()); var consumer = subscribe("enable.auto.commit", "false")) {
            producer.initTransactions();
            while (isRunning) {
                var records = reportRead(consumer.poll(POLL));
                if (records.isEmpty()) continue;
                producer.beginTransaction();
                records.forEach(it -> producer.send(new ProducerRecord<>(group, it.partition(), it.key(), it.value())));
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
            }
        }
    }

    private void share() throws InterruptedException {
        var text = new StringDeserializer();
        try (var consumer = new KafkaShareConsumer<>(config("group.id", group, "max.poll.records", option), text, text)) {
            consumer.subscribe(List.of(topic));
            new Thread(this::watchShareAssignment).start();
            repeat(() -> reportRead(consumer.poll(POLL)));
        }
    }

    /** A share consumer does not expose its assignment. */
    private void watchShareAssignment() {
        try (var admin = Admin.create(config())) {
            for (; isRunning; sleep(1500)) {
                try {
                    admin.describeShareGroups(List.of(group)).all().get().get(group).members().stream()
                        .filter(it -> it.clientId().equals(getName()))
                        .forEach(it -> reportOwned(it.assignment().topicPartitions().stream()));
                } catch (ExecutionException error) {
                    System.err.println(error);
                }
            }
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    /** Keeps every record in a store. Without a cache, the changelog grows with the input. */
    private void streams() throws InterruptedException {
        var builder = new StreamsBuilder();
        var input = builder.stream(topic, Consumed.with(Serdes.String(), Serdes.String()));
        input.toTable(Materialized.<String, String>as(Stores.inMemoryKeyValueStore("records"))
            .withKeySerde(Serdes.String()).withValueSerde(Serdes.String()).withCachingDisabled());
        input.processValues(() -> new ContextualFixedKeyProcessor<String, String, Void>() {
            @Override
            public void process(FixedKeyRecord<String, String> record) {
                report("read " + context().taskId().partition() + " " + record.key());
            }
        });
        var streams = new KafkaStreams(builder.build(),
            config("application.id", group, "group.protocol", option, "state.dir", getName(), "num.standby.replicas", "1"));
        streams.setGlobalStateRestoreListener(this);
        streams.start();
        for (; isRunning; sleep(POLL.toMillis())) {
            if (streams.state().hasStartedOrFinishedShuttingDown()) throw new IllegalStateException("Streams has failed");
            if (streams.state() != KafkaStreams.State.RUNNING) continue;
            reportOwned(streams.metadataForLocalThreads().stream()
                .flatMap(it -> it.activeTasks().stream()).flatMap(it -> it.topicPartitions().stream()));
        }
        streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        report("assigned" + numbers(partitions));
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        report("revoked" + numbers(partitions));
    }

    @Override
    public void onBatchRestored(TopicPartition partition, String store, long end, long records) {
        report("restored " + records);
    }

    @Override
    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

    @Override
    public void onRestoreEnd(TopicPartition partition, String store, long records) {}
}
