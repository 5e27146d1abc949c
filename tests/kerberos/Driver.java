import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeSet;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Runs the Java client for cases.py. Each input line is "OPERATION PROPERTIES_FILE ARGUMENT", and
 * each output line is the result, or "error: " and the chain of exceptions.
 */
public class Driver {
    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            var words = line.split(" ", 3);
            var properties = new Properties();
            try (var file = new FileReader(words[1])) {
                properties.load(file);
                System.out.println(run(words[0], properties, words[2]));
            } catch (Exception failure) {
                var text = new StringBuilder("error");
                for (Throwable it = failure; it != null; it = it.getCause()) text.append(": " + it);
                System.out.println(text.toString().replace('\n', ' '));
            }
        }
    }

    static Object run(String operation, Properties properties, String argument) throws Exception {
        switch (operation) {
            case "topics":
                try (var admin = Admin.create(properties)) {
                    return String.join(" ", new TreeSet<>(admin.listTopics().names().get()));
                }
            case "limit":
                try (var admin = Admin.create(properties)) {
                    var user = new ClientQuotaEntity(Map.of("user", argument));
                    var rate = new ClientQuotaAlteration.Op("producer_byte_rate", 1024.0);
                    admin.alterClientQuotas(List.of(new ClientQuotaAlteration(user, List.of(rate))))
                        .all().get();
                    return "ok";
                }
            case "produce":
                try (var producer = producer(properties)) {
                    producer.send(new ProducerRecord<>(argument, "java")).get();
                    return "ok";
                }
            case "consume":
                return consume(properties, argument);
            case "throttle":
                try (var producer = producer(properties)) {
                    producer.send(new ProducerRecord<>(argument, "x".repeat(30_000))).get();
                    return metric(producer, "produce-throttle-time-max") > 0;
                }
            case "reauthenticate":
                try (var producer = producer(properties)) {
                    for (int sent = 0; sent < 600; sent++) {
                        producer.send(new ProducerRecord<>(argument, "java")).get();
                        if (metric(producer, "successful-reauthentication-total") > 0) return "ok";
                        Thread.sleep(100);
                    }
                    return "no reauthentication";
                }
            default:
                throw new IllegalArgumentException(operation);
        }
    }

    /** Returns the values of the topic's first two records, which a group reads. */
    static String consume(Properties properties, String topic) {
        properties.putAll(Map.of("group.id", topic, "auto.offset.reset", "earliest"));
        var text = new StringDeserializer();
        var values = new TreeSet<String>();
        try (var consumer = new KafkaConsumer<>(properties, text, text)) {
            consumer.subscribe(List.of(topic));
            for (int polls = 0; polls < 600 && values.size() < 2; polls++) {
                consumer.poll(Duration.ofMillis(100)).forEach(it -> values.add(it.value()));
            }
        }
        return String.join(" ", values);
    }

    static KafkaProducer<String, String> producer(Properties properties) {
        return new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
    }

    static double metric(KafkaProducer<?, ?> producer, String name) {
        return producer.metrics().values().stream()
            .filter(it -> it.metricName().name().equals(name))
            .mapToDouble(it -> (double) it.metricValue()).findFirst().orElseThrow();
    }
}
