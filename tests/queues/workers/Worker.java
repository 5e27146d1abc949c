import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.errors.InvalidRecordStateException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Workers with Java's share consumer. ../jobs.py describes the arguments and the output. */
public final class Worker {
    private Worker() {}

    private static String[] step(ConsumerRecord<String, String> record) {
        String[] steps = record.value().split(" ");
        return steps[Math.min(record.deliveryCount().orElseThrow(), steps.length) - 1].split(":");
    }

    private static void work(int worker, String[] args) {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "group.id", args[1],
                "max.poll.records", args[3], "share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            while (true) {
                var records = consumer.poll(Duration.ofSeconds(1));
                long received = System.currentTimeMillis();
                for (var record : records) Thread.sleep(Long.parseLong(step(record)[1]));
                long sent = System.currentTimeMillis();
                for (var record : records) consumer.acknowledge(record, AcknowledgeType.valueOf(step(record)[0]));
                var results = consumer.commitSync();
                long answered = System.currentTimeMillis();
                for (var record : records) {
                    String outcome = "unknown";
                    for (var result : results.entrySet()) {
                        if (result.getKey().partition() != record.partition()) continue;
                        if (result.getValue().isEmpty()) outcome = "confirmed";
                        else if (result.getValue().get() instanceof InvalidRecordStateException) outcome = "refused";
                    }
                    System.out.println(String.format("java-%d %s %s %s %d %d %d %d %d %d", worker, record.key() == null ? "-" : record.key(),
                            step(record)[0], outcome, record.partition(), record.offset(), record.deliveryCount().orElseThrow(), received, sent, answered));
                }
            }
        } catch (InterruptedException | RuntimeException error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    public static void main(String[] args) {
        for (int number = 0; number < Integer.parseInt(args[2]); number++) {
            int worker = number;
            new Thread(() -> work(worker, args)).start();
        }
    }
}
