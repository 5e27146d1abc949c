import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedOutputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/** Prints one line of JSON for each generated pair of schemas, with Java Avro's results. */
public final class Oracle {
  public static void main(String[] arguments) throws IOException {
    Random random = new Random(Long.parseLong(arguments[1]));
    try (OutputStream out = new BufferedOutputStream(System.out)) {
      for (int left = Integer.parseInt(arguments[0]); left > 0; ) {
        ObjectNode pair = pair(random);
        if (pair.has("reads")) left--;
        out.write(Generator.JSON.writeValueAsBytes(pair));
        out.write('\n');
      }
    }
  }

  private static ObjectNode pair(Random random) throws IOException {
    Generator generator = new Generator(random);
    // The last schema refers to the others.
    List<JsonNode> schemas = new ArrayList<>();
    while (random.nextInt(5) == 0) schemas.add(generator.record(2, ""));
    schemas.add(generator.root());

    ObjectNode pair = Generator.JSON.createObjectNode();
    ArrayNode sides = pair.putArray("schemas");
    Schema first = parse(schemas.stream().map(generator::text).toList(), sides.addObject(), random);
    do {
      int at = random.nextInt(schemas.size());
      schemas.set(at, generator.mutate(schemas.get(at)));
    } while (random.nextInt(3) == 0);
    Schema second = parse(schemas.stream().map(generator::text).toList(), sides.addObject(), random);
    if (first == null || second == null) return pair;
    Defaults.removeUnusable(first);
    Defaults.removeUnusable(second);
    try {
      boolean firstReads = reads(first, second);
      boolean secondReads = reads(second, first);
      pair.putArray("reads").add(firstReads).add(secondReads);
    } catch (AvroRuntimeException error) {
      // Java has no verdict if a field and its aliases match several of the writer's fields.
      if (!error.getMessage().contains("matches multiple fields")) throw error;
    }
    return pair;
  }

  private static boolean reads(Schema reader, Schema writer) {
    return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType() == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
  }

  /** Parses the texts in order, as a registry that has accepted each reference before. */
  @SuppressWarnings("deprecation")
  private static Schema parse(List<String> texts, ObjectNode result, Random random) throws IOException {
    Schema.Parser parser = new Schema.Parser().setValidateDefaults(false);
    ArrayNode parsed = result.putArray("texts");
    List<Schema> referenced = List.of();
    Schema schema = null;
    for (String text : texts) {
      parsed.add(text);
      referenced = List.copyOf(parser.getTypes().values());
      try {
        schema = parser.parse(text);
      } catch (RuntimeException error) {
        result.put("error", error.toString());
        return null;
      }
    }
    result.put("canonical", schema.toString(referenced, false)).put("resolved", schema.toString());
    // Confluent's serializers write top-level bytes differently.
    if (schema.getType() != Schema.Type.BYTES) addRecord(schema, result, random);
    return schema;
  }

  /** Adds a random value in Avro's binary and JSON encodings. */
  private static void addRecord(Schema schema, ObjectNode result, Random random) throws IOException {
    ByteArrayOutputStream binary = new ByteArrayOutputStream();
    ByteArrayOutputStream json = new ByteArrayOutputStream();
    try {
      Object value = new Values(random).value(schema, 12);
      for (Encoder encoder : List.of(EncoderFactory.get().binaryEncoder(binary, null), EncoderFactory.get().jsonEncoder(schema, json))) {
        new GenericDatumWriter<>(schema).write(value, encoder);
        encoder.flush();
      }
      Generator.JSON.readValue(json.toByteArray(), JsonNode.class);
    } catch (Values.NoValue | StackOverflowError | JsonProcessingException none) {
      // Java's JSON encoder overflows if any record always contains itself, and omits a final empty record.
      return;
    }
    result.put("binary", binary.toByteArray()).put("standard", json.toString(StandardCharsets.UTF_8));
  }
}
