import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints orders until Ctrl-C, and commits their offsets after it has processed them. */
public class OrderConsumer {
    private static volatile boolean running = true;

    public static void main(String[] args) {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        var config = new Properties();
        config.put("bootstrap.servers", "127.0.0.1:9092");
        config.put("group.id", "billing-java");
        config.put("auto.offset.reset", "earliest");
        config.put("enable.auto.commit", "false");

        // On Ctrl-C, the JVM waits until the consumer has finished its batch and left the group.
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            running = false;
            closed.join();
        }));

        var strings = new StringDeserializer();
        try (var consumer = new KafkaConsumer<>(config, strings, strings)) {
            consumer.subscribe(List.of("orders"));
            while (running) {
                var records = consumer.poll(Duration.ofSeconds(1));
                if (records.isEmpty()) {
                    continue;
                }
                for (var record : records) {
                    System.out.println(record.key() + ": " + record.value());
                }
                try {
                    consumer.commitSync();
                } catch (CommitFailedException | RebalanceInProgressException error) {
                    // The next owner of the partitions may process these records again.
                    System.err.println("commit failed: " + error.getMessage());
                }
            }
        } finally {
            closed.complete(null);
        }
    }
}
