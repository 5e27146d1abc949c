import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The driver of the Java client; see main.py. */
public final class Members {
    private static final List<String> TOPICS = List.of("orders");

    public static void main(String[] args) {
        for (int member = 0; member < 2; member++) {
            new Thread(() -> consume(args[0], args[1])).start();
        }
    }

    private static void consume(String bootstrap, String group) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("group.id", group);
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", StringDeserializer.class);
        var consumer = new KafkaShareConsumer<String, String>(settings);
        consumer.subscribe(TOPICS);
        while (true) {
            try {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(group + " " + record.partition() + " " + record.offset());
                    Thread.sleep(Math.max(0, Long.parseLong(record.value()) * 1000 - System.currentTimeMillis()));
                }
            } catch (InterruptedException error) {
                return;
            }
        }
    }
}
