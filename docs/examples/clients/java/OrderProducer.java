import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes ten orders, and fails unless all of them are acknowledged. */
public class OrderProducer {
    public static void main(String[] args) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        var config = new Properties();
        config.put("bootstrap.servers", "127.0.0.1:9092");
        config.put("acks", "all");
        config.put("enable.idempotence", "true");

        var strings = new StringSerializer();
        try (var producer = new KafkaProducer<>(config, strings, strings)) {
            List<Future<RecordMetadata>> deliveries = new ArrayList<>();
            for (int order = 0; order < 10; order++) {
                var key = "customer-" + order % 5;
                var value = "order " + order + " from Java";
                deliveries.add(producer.send(new ProducerRecord<>("orders", key, value)));
            }
            for (var delivery : deliveries) {
                delivery.get(); // Throws if the record was not acknowledged.
            }
        }
        System.out.println("delivered 10 orders");
    }
}
