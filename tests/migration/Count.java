import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Runs an exactly-once Streams application, count-PROTOCOL, for each group protocol. It counts the
 * records of INPUT by key, through a repartition topic, and writes every count to its output topic.
 * usage: Count BOOTSTRAP STATE_DIRECTORY INPUT
 */
class Count {
    public static void main(String[] arguments) {
        for (var protocol : List.of("classic", "streams")) {
            var config = new Properties();
            config.put("bootstrap.servers", arguments[0]);
            config.put("state.dir", arguments[1]);
            config.put("application.id", "count-" + protocol);
            config.put("group.protocol", protocol);
            config.put("processing.guarantee", "exactly_once_v2");
            config.put("default.key.serde", Serdes.StringSerde.class);
            config.put("default.value.serde", Serdes.StringSerde.class);
            config.put("statestore.cache.max.bytes", 0);
            config.put("commit.interval.ms", 1000);
            config.put("producer.transaction.timeout.ms", 60_000);
            // Off by default: Streams can delete repartition records before a mirror has copied them.
            config.put("repartition.purge.interval.ms", Long.getLong("purge.ms", Long.MAX_VALUE));

            var builder = new StreamsBuilder();
            builder.<String, String>stream(arguments[2])
                .groupBy((key, value) -> key)
                .count()
                .toStream()
                .mapValues(count -> count.toString())
                .to("count-" + protocol + "-output");
            var streams = new KafkaStreams(builder.build(), config);
            Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
            streams.start();
        }
    }
}
