import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Consumes COUNT records in the group java-PROTOCOL, prints their offsets, and commits.
 * usage: Consume PROTOCOL BOOTSTRAP COUNT TOPIC...
 */
class Consume {
    public static void main(String[] arguments) {
        Map<String, Object> config = Map.of(
            "group.protocol", arguments[0],
            "group.id", "java-" + arguments[0],
            "bootstrap.servers", arguments[1],
            "isolation.level", "read_committed",
            "auto.offset.reset", "earliest",
            "enable.auto.commit", false,
            "max.partition.fetch.bytes", 4096,
            "max.poll.records", 1
        );
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
            consumer.subscribe(List.of(arguments).subList(3, arguments.length));
            for (int left = Integer.parseInt(arguments[2]); left > 0; ) {
                for (var it : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(it.topic() + " " + it.partition() + " " + it.offset());
                    left--;
                }
            }
            consumer.commitSync();
        }
    }
}
