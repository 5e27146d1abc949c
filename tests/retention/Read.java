import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints and commits records. Arguments: BOOTSTRAP GROUP PROTOCOL COUNT TOPIC... */
public class Read {
    public static void main(String[] args) {
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", args[0], "group.id", args[1]));
        int count = Integer.parseInt(args[3]);
        var topics = List.of(args).subList(4, args.length);
        var text = new StringDeserializer();
        if (args[2].equals("share")) {
            try (var consumer = new KafkaShareConsumer<>(config, text, text)) {
                consumer.subscribe(topics);
                print(consumer::poll, count);
                consumer.commitSync();
            }
        } else {
            config.putAll(Map.of("group.protocol", args[2], "auto.offset.reset", "none"));
            try (var consumer = new KafkaConsumer<>(config, text, text)) {
                consumer.subscribe(topics);
                print(consumer::poll, count);
                consumer.commitSync();
            }
        }
    }

    static void print(Function<Duration, ConsumerRecords<String, String>> poll, int count) {
        while (count > 0) {
            for (var record : poll.apply(Duration.ofSeconds(1))) {
                System.out.println(record.value());
                count--;
            }
        }
    }
}
