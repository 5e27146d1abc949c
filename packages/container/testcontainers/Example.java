// A broker for one test, by Testcontainers. pom.xml has the libraries, `make container` makes the
// images. The argument selects the container class.
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.wait.strategy.Wait;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class Example {
    static final DockerImageName IMAGE = DockerImageName.parse("drave-testcontainers:8.0.0");
    static final DockerImageName AS_CONFLUENT = IMAGE.asCompatibleSubstituteFor("confluentinc/cp-kafka");
    static final DockerImageName AS_APACHE = IMAGE.asCompatibleSubstituteFor("apache/kafka");

    @SuppressWarnings("deprecation")
    public static void main(String[] arguments) throws Exception {
        switch (arguments.length == 0 ? "confluent" : arguments[0]) {
            case "confluent" -> {
                var broker = new ConfluentKafkaContainer(AS_CONFLUENT);
                run(broker, broker::getBootstrapServers);
            }
            case "apache" -> {
                var broker = new KafkaContainer(AS_APACHE);
                run(broker, broker::getBootstrapServers);
            }
            case "deprecated-zookeeper" -> {
                var broker = new org.testcontainers.containers.KafkaContainer(AS_CONFLUENT);
                run(broker, broker::getBootstrapServers);
            }
            case "deprecated-kraft" -> {
                var broker = new org.testcontainers.containers.KafkaContainer(AS_CONFLUENT).withKraft();
                run(broker, broker::getBootstrapServers);
            }
            // The image `drave` does not print Kafka's log lines, so it needs another wait strategy.
            case "release-image" -> {
                var broker = new KafkaContainer(DockerImageName.parse("drave").asCompatibleSubstituteFor("apache/kafka"));
                broker.addExposedPort(9644);
                broker.waitingFor(Wait.forHttp("/health").forPort(9644));
                run(broker, broker::getBootstrapServers);
            }
            default -> throw new IllegalArgumentException("unknown container class " + arguments[0]);
        }
    }

    static void run(GenericContainer<?> broker, Supplier<String> bootstrapServers) throws Exception {
        try (broker) {
            broker.start();
            Map<String, Object> common = Map.of("bootstrap.servers", bootstrapServers.get());
            try (var producer = new KafkaProducer<>(common, new StringSerializer(), new StringSerializer())) {
                producer.send(new ProducerRecord<>("orders", "hello")).get();
            }
            Map<String, Object> group = Map.of(
                "bootstrap.servers", bootstrapServers.get(), "group.id", "readers", "auto.offset.reset", "earliest");
            try (var consumer = new KafkaConsumer<>(group, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of("orders"));
                var record = consumer.poll(Duration.ofSeconds(60)).iterator().next();
                consumer.commitSync();
                System.out.println("consumed " + record.value());
            }
        }
    }
}
