import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * The Java consumer of replay.go, with its default settings.
 *
 * <p>Arguments: servers, topic, partitions, records, bytes of each value.
 *
 * <p>For each line of input, a new consumer reads all records, and the ns from its first poll are printed.
 */
public class Replay {
    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            System.out.println(replay(arguments[0], arguments[1], Integer.parseInt(arguments[2]), Long.parseLong(arguments[3]),
                Integer.parseInt(arguments[4])));
        }
    }

    static long replay(String servers, String topic, int partitions, long records, int valueBytes) {
        try (var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", servers),
                new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(IntStream.range(0, partitions).mapToObj(it -> new TopicPartition(topic, it)).toList());
            consumer.assignment().forEach(it -> consumer.seek(it, 0));
            consumer.partitionsFor(topic);
            long[] next = new long[partitions];
            long start = System.nanoTime();
            for (long read = 0; read < records; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    if (record.offset() != next[record.partition()]++ || record.value().length != valueBytes) {
                        throw new IllegalStateException("partition " + record.partition() + " returned a wrong record at offset " + record.offset());
                    }
                    read++;
                }
            }
            return System.nanoTime() - start;
        }
    }
}
