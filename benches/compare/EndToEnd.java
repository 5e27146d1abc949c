import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of end_to_end.go: a producer at a fixed rate, and a consumer group.
 *
 * <p>Arguments: servers, topic, partitions. Each line of input starts a round, and has its records per
 * second and its seconds.
 *
 * <p>A round prints "measuring" after 200 ms of unmeasured records. At its end, it prints a line for
 * each measured record: the ns from when it was due until it was sent, acknowledged and consumed. A
 * stall does not move the due times, so it counts for every record that it delays.
 */
public class EndToEnd {
    static final int CONSUMERS = 2, VALUE_BYTES = 1024;

    static String servers, topic;
    static volatile AtomicLongArray consumed;
    /** Counts each record twice: for its acknowledgement and for its delivery. */
    static volatile CountDownLatch pending;
    static final AtomicIntegerArray assigned = new AtomicIntegerArray(CONSUMERS);

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        servers = arguments[0];
        topic = arguments[1];
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", servers, "linger.ms", 1, "batch.size", 131072),
            new ByteArraySerializer(), new ByteArraySerializer());
        startGroup(Integer.parseInt(arguments[2]));
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            round(producer, Integer.parseInt(words[0]), Integer.parseInt(words[1]));
        }
        System.exit(0);
    }

    static void round(KafkaProducer<byte[], byte[]> producer, int rate, int seconds) throws InterruptedException {
        int first = rate / 5, count = first + rate * seconds;
        long[] due = new long[count], sent = new long[count], acknowledged = new long[count];
        consumed = new AtomicLongArray(count);
        pending = new CountDownLatch(2 * count);
        var value = ByteBuffer.allocate(VALUE_BYTES);
        new Random(1).nextBytes(value.array());
        long next = System.nanoTime();
        for (int i = 0; i < count; i++) {
            int number = i;
            next += 1_000_000_000L / rate;
            due[i] = next;
            if (i == first) System.out.println("measuring");
            while ((sent[i] = System.nanoTime()) < next) LockSupport.parkNanos(next - sent[i]);
            producer.send(new ProducerRecord<>(topic, value.putInt(0, i).array().clone()), (metadata, error) -> {
                if (error != null) fail(error);
                acknowledged[number] = System.nanoTime();
                pending.countDown();
            });
        }
        if (!pending.await(30, TimeUnit.SECONDS)) fail(pending.getCount() + " acknowledgements or deliveries are missing");

        var lines = new StringBuilder();
        for (int i = first; i < count; i++) {
            lines.append((sent[i] - due[i]) + " " + (acknowledged[i] - due[i]) + " " + (consumed.get(i) - due[i]) + "\n");
        }
        System.out.print(lines);
    }

    /** Returns when each consumer has its share of the partitions. */
    static void startGroup(int partitions) throws InterruptedException {
        for (int i = 0; i < CONSUMERS; i++) {
            int member = i;
            new Thread(() -> consume(member)).start();
        }
        long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
        for (int i = 0; i < CONSUMERS; i++) {
            while (assigned.get(i) != partitions / CONSUMERS) {
                if (System.nanoTime() > deadline) fail("the group is not balanced after a minute: " + assigned);
                Thread.sleep(50);
            }
        }
    }

    static void consume(int member) {
        var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", servers, "group.id", topic),
            new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            var records = consumer.poll(Duration.ofMillis(100));
            long now = System.nanoTime();
            if (records.isEmpty()) {
                // The producer must not start before the consumer has found the end of its partitions.
                consumer.assignment().forEach(consumer::position);
                assigned.set(member, consumer.assignment().size());
            }
            for (var record : records) {
                int number = ByteBuffer.wrap(record.value()).getInt();
                if (consumed.getAndSet(number, now) != 0) fail("record " + number + " was delivered twice");
                pending.countDown();
            }
        }
    }

    static void fail(Object reason) {
        System.out.println(reason);
        System.exit(1);
    }
}
