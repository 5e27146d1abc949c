import com.fasterxml.jackson.databind.JsonNode;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import org.apache.avro.Schema;
import org.apache.avro.io.Decoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/** Checks that Java's JSON decoder reads drave's standard notation as the record that Java wrote. */
public final class ReadBack {
  public static void main(String[] arguments) throws IOException {
    List<String> lines = Files.readAllLines(Path.of(arguments[0]));
    int comparisons = 0;
    int differences = 0;
    for (String line : lines) {
      JsonNode answer = Generator.JSON.readTree(line);
      Schema.Parser parser = new Schema.Parser().setValidateDefaults(false);
      Schema schema = null;
      for (JsonNode text : answer.get("texts")) schema = parser.parse(text.asText());
      // Java cannot read all of its own output, such as "NaN".
      if (problem(schema, answer, "original") != null) continue;
      comparisons++;
      String problem = problem(schema, answer, "standard");
      if (problem != null && ++differences <= 5) System.out.println(problem + ": " + line);
    }
    System.out.printf("java reads drave's standard: %d differences in %d comparisons%n", differences, comparisons);
    System.exit(differences == 0 && comparisons > lines.size() * 0.9 ? 0 : 1);
  }

  private static String problem(Schema schema, JsonNode answer, String key) {
    try {
      byte[] found = transcode(schema, DecoderFactory.get().jsonDecoder(schema, answer.get(key).asText()));
      return Arrays.equals(found, answer.get("binary").binaryValue()) ? null : "another record";
    } catch (IOException | RuntimeException error) {
      return error.toString();
    }
  }

  private static byte[] transcode(Schema schema, Decoder in) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    copy(schema, in, EncoderFactory.get().directBinaryEncoder(bytes, null));
    return bytes.toByteArray();
  }

  /** Unlike a datum reader, this applies no aliases, and keeps the order of maps. */
  private static void copy(Schema schema, Decoder in, Encoder out) throws IOException {
    switch (schema.getType()) {
      case NULL -> in.readNull();
      case BOOLEAN -> out.writeBoolean(in.readBoolean());
      case INT -> out.writeInt(in.readInt());
      case LONG -> out.writeLong(in.readLong());
      case FLOAT -> out.writeFloat(in.readFloat());
      case DOUBLE -> out.writeDouble(in.readDouble());
      case STRING -> out.writeString(in.readString());
      case BYTES -> out.writeBytes(in.readBytes(null));
      case ENUM -> out.writeEnum(in.readEnum());
      case FIXED -> {
        byte[] bytes = new byte[schema.getFixedSize()];
        in.readFixed(bytes);
        out.writeFixed(bytes);
      }
      case UNION -> {
        int index = in.readIndex();
        out.writeIndex(index);
        copy(schema.getTypes().get(index), in, out);
      }
      case RECORD -> {
        for (Schema.Field field : schema.getFields()) copy(field.schema(), in, out);
      }
      case ARRAY, MAP -> {
        // The JSON decoder returns one item at a time, but the original has a single block.
        boolean isMap = schema.getType() == Schema.Type.MAP;
        ByteArrayOutputStream block = new ByteArrayOutputStream();
        long count = 0;
        for (long more = isMap ? in.readMapStart() : in.readArrayStart(); more > 0; more = isMap ? in.mapNext() : in.arrayNext()) {
          if (isMap) EncoderFactory.get().directBinaryEncoder(block, null).writeString(in.readString());
          block.write(transcode(isMap ? schema.getValueType() : schema.getElementType(), in));
          count++;
        }
        if (count > 0) out.writeLong(count);
        out.writeFixed(block.toByteArray());
        out.writeLong(0);
      }
    }
  }
}
