import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.reflect.Field;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import org.apache.avro.Schema;
import org.apache.avro.io.EncoderFactory;
import org.apache.avro.io.parsing.ResolvingGrammarGenerator;
import org.apache.avro.util.internal.Accessor;

/** Java's compatibility check accepts any default. drave counts only those that Java can use. */
final class Defaults {
  /** Removes the defaults that Java's parser would refuse, or for which its reader would throw. */
  static void removeUnusable(Schema schema) {
    Set<Schema.Field> fields = Collections.newSetFromMap(new IdentityHashMap<>());
    collect(schema, fields);
    try {
      Field value = Schema.Field.class.getDeclaredField("defaultValue");
      value.setAccessible(true);
      for (Schema.Field field : fields.stream().filter(it -> !isUsable(it.schema(), Accessor.defaultValue(it))).toList()) value.set(field, null);
    } catch (ReflectiveOperationException error) {
      throw new IllegalStateException(error);
    }
  }

  private static boolean isUsable(Schema schema, JsonNode value) {
    // For some valid defaults, Java's reader selects the wrong branch. The registry accepts those.
    if (schema.isUnion()) return schema.getTypes().stream().anyMatch(it -> isUsable(it, value));
    try {
      if (value == null || !schema.isValidDefault(value)) return false;
      ResolvingGrammarGenerator.encode(EncoderFactory.get().directBinaryEncoder(OutputStream.nullOutputStream(), null), schema, value);
      return true;
    } catch (IOException | RuntimeException | StackOverflowError error) {
      return false;
    }
  }

  private static void collect(Schema schema, Set<Schema.Field> fields) {
    switch (schema.getType()) {
      case ARRAY -> collect(schema.getElementType(), fields);
      case MAP -> collect(schema.getValueType(), fields);
      case UNION -> schema.getTypes().forEach(it -> collect(it, fields));
      case RECORD -> {
        for (Schema.Field field : schema.getFields()) {
          if (fields.add(field)) collect(field.schema(), fields);
        }
      }
      default -> {}
    }
  }
}
