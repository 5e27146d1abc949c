// A broker for one test, by Testcontainers. pom.xml has the libraries, `make container` makes the image.
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.wait.strategy.Wait;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class Example {
    public static void main(String[] arguments) throws Exception {
        var image = DockerImageName.parse("drave").asCompatibleSubstituteFor("apache/kafka");
        try (var broker = new KafkaContainer(image)) {
            broker.addExposedPort(9644);
            broker.waitingFor(Wait.forHttp("/health").forPort(9644));
            broker.start();
            var properties = new Properties();
            properties.put("bootstrap.servers", broker.getBootstrapServers());
            try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
                var written = producer.send(new ProducerRecord<>("orders", "hello")).get();
                System.out.println("written at offset " + written.offset());
            }
        }
    }
}
