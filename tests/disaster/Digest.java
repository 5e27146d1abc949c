import java.security.MessageDigest;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Reads COUNT committed records from offset 0. Prints the position and the timestamp of each, and
 * the SHA-256 of its key, value and headers.
 * usage: Digest BOOTSTRAP COUNT TOPIC
 */
class Digest {
    private static String hash(byte[] bytes) throws Exception {
        var sha = MessageDigest.getInstance("SHA-256");
        return bytes == null ? "null" : HexFormat.of().formatHex(sha.digest(bytes));
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", arguments[0],
            "isolation.level", "read_committed",
            "auto.offset.reset", "none"
        );
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
            var partitions = consumer.partitionsFor(arguments[2]).stream()
                .map(it -> new TopicPartition(it.topic(), it.partition()))
                .toList();
            consumer.assign(partitions);
            partitions.forEach(it -> consumer.seek(it, 0));
            for (int left = Integer.parseInt(arguments[1]); left > 0; ) {
                for (var it : consumer.poll(Duration.ofSeconds(1))) {
                    var line = it.topic() + " " + it.partition() + " " + it.offset() + " "
                        + it.timestamp() + " " + hash(it.key()) + " " + hash(it.value());
                    for (var header : it.headers()) {
                        line += " " + header.key() + " " + hash(header.value());
                    }
                    System.out.println(line);
                    left--;
                }
            }
        }
    }
}
