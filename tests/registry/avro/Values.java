import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;

/** Generates a random value of a schema. */
final class Values {
  /** The generated value is too deep, or its type has no values. */
  static final class NoValue extends Exception {}

  private final Random random;

  Values(Random random) {
    this.random = random;
  }

  Object value(Schema schema, int depth) throws NoValue {
    if (depth == 0) throw new NoValue();
    return switch (schema.getType()) {
      case NULL -> null;
      case BOOLEAN -> random.nextBoolean();
      case INT -> random.nextInt() >> random.nextInt(32);
      case LONG -> random.nextLong() >> random.nextInt(64);
      case FLOAT -> random.nextInt(20) == 0 ? Float.NEGATIVE_INFINITY : (float) number();
      case DOUBLE -> random.nextInt(20) == 0 ? Double.NaN : number();
      case STRING -> pick(List.of("", "tea", "größe \"\n😀"));
      case BYTES -> ByteBuffer.wrap(schema.getObjectProp("precision") instanceof Integer digits ? unscaled(digits) : bytes(random.nextInt(5)));
      case FIXED -> new GenericData.Fixed(schema, bytes(schema.getFixedSize()));
      case ENUM -> new GenericData.EnumSymbol(schema, pick(schema.getEnumSymbols()));
      case UNION -> value(pick(schema.getTypes()), depth - 1);
      case ARRAY -> {
        List<Object> items = new ArrayList<>();
        while (random.nextBoolean()) items.add(value(schema.getElementType(), depth - 1));
        yield items;
      }
      case MAP -> {
        Map<String, Object> entries = new LinkedHashMap<>();
        while (random.nextBoolean()) entries.put("k" + entries.size(), value(schema.getValueType(), depth - 1));
        yield entries;
      }
      case RECORD -> {
        GenericData.Record record = new GenericData.Record(schema);
        for (Schema.Field field : schema.getFields()) record.put(field.pos(), value(field.schema(), depth - 1));
        yield record;
      }
    };
  }

  private double number() {
    return random.nextGaussian() * Math.pow(10, random.nextInt(40) - 20);
  }

  private byte[] unscaled(int digits) {
    BigInteger number = new BigInteger(random.nextInt(3 * digits), random);
    return (random.nextBoolean() ? number : number.negate()).toByteArray();
  }

  private byte[] bytes(int size) {
    byte[] bytes = new byte[size];
    random.nextBytes(bytes);
    return bytes;
  }

  private <T> T pick(List<T> choices) throws NoValue {
    if (choices.isEmpty()) throw new NoValue();
    return choices.get(random.nextInt(choices.size()));
  }
}
