import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.function.Function;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The driver of the Java clients; see main.py. */
public final class Members {
    private static final List<String> TOPICS = List.of("orders");

    public static void main(String[] args) {
        for (String mode : List.of(args).subList(2, args.length)) {
            for (String name : List.of("a", "b")) {
                new Thread(() -> consume(args[0], args[1] + "." + mode, name)).start();
            }
        }
    }

    private static void consume(String bootstrap, String group, String name) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("group.id", group);
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", StringDeserializer.class);
        if (group.contains("static")) {
            settings.put("group.instance.id", name);
        }
        if (group.contains("cooperative")) {
            settings.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        }
        if (group.contains("share")) {
            var consumer = new KafkaShareConsumer<String, String>(settings);
            consumer.subscribe(TOPICS);
            report(group, consumer::poll);
        } else {
            settings.put("group.protocol", group.contains("consumer") ? "consumer" : "classic");
            var consumer = new KafkaConsumer<String, String>(settings);
            consumer.subscribe(TOPICS);
            report(group, consumer::poll);
        }
    }

    private static void report(String group, Function<Duration, ConsumerRecords<String, String>> poll) {
        while (true) {
            try {
                for (var record : poll.apply(Duration.ofSeconds(1))) {
                    System.out.println(group + " " + record.partition() + " " + record.offset());
                    Thread.sleep(Math.max(0, Long.parseLong(record.value()) * 1000 - System.currentTimeMillis()));
                }
            } catch (InterruptedException error) {
                return;
            } catch (IllegalStateException error) {
                // The background thread of 3.9's preview consumer can revoke a partition during a poll.
                if (!group.startsWith("java-3.9.consumer") || !error.getMessage().startsWith("No current assignment")) {
                    throw error;
                }
                error.printStackTrace();
            }
        }
    }
}
