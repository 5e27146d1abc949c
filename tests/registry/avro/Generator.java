import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.node.TextNode;
import com.fasterxml.jackson.databind.util.RawValue;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Random;
import java.util.function.Consumer;
import java.util.stream.Collectors;

/** Generates and mutates schemas as JSON. Some results are invalid, and Java Avro decides which. */
final class Generator {
  static final ObjectMapper JSON = new ObjectMapper();
  private static final String[] PRIMITIVES = {"null", "boolean", "int", "long", "float", "double", "bytes", "string"};
  private static final String[] NAMESPACES = {"", "a", "a", "b", "a.b"};
  private static final String[] ATTRIBUTES = {
    "type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size", "default", "order", "logicalType"
  };
  /** Values for defaults, properties and malformed attributes. */
  private static final String[] VALUES = {
    "null", "true", "0", "-0", "-1", "7", "2147483648", "-9223372036854775808", "1.0", "1.50", "-0.0", "1e3", "1E7", "0.001", "1e-4",
    "0.1234567890123456789", "3.4028235e38", "1.7976931348623157e308", "4.9e-324", "[]", "[1,2.0]", "[\"A\"]", "[\"x-y\"]", "{}",
    "{\"z\":1,\"a\":{\"k\":null}}", "{\"k\":1,\"j\":2,\"k\":3}", "\"\"", "\"A\"", "\"NaN\"", "\"-Infinity\"", "\"nan\"", "\" 1.5f\"",
    "\"int\"", "\"record\"", "\"array\"", "\"a.int\"", "\"a.map\"", "\"a-b\"", "\"a..b\"", "\"a.\"", "\"1a\"", "\"größe\"", "\"a²\"",
    "\"DESCENDING\"", "\"ignore\"", "\"ascending\"", "\"\\u001f\\t\\\"\\\\\\/\\u007f\\u00ff\"", "\"/* 😀 */ //\""
  };

  private final Random random;
  /** The full names that a type can refer to, including those of unfinished records. */
  private final List<String> names = new ArrayList<>();
  private int counter;

  /** The place of a type in its parent. */
  private record Slot(JsonNode type, String namespace, Consumer<JsonNode> replace) {}

  Generator(Random random) {
    this.random = random;
  }

  private boolean chance(int percent) {
    return random.nextInt(100) < percent;
  }

  private String pick(String... choices) {
    return choices[random.nextInt(choices.length)];
  }

  private JsonNode value() {
    return JSON.getNodeFactory().rawValueNode(new RawValue(pick(VALUES)));
  }

  private static String qualify(String name, String namespace) {
    return namespace.isEmpty() || name.contains(".") ? name : namespace + "." + name;
  }

  private static String namespaceOf(JsonNode named, String enclosing) {
    String name = qualify(named.path("name").asText(), named.path("namespace").asText(enclosing));
    return name.substring(0, Math.max(0, name.lastIndexOf('.')));
  }

  JsonNode root() {
    return chance(65) ? record(3, "") : chance(50) ? union(3, "") : type(3, "");
  }

  private JsonNode type(int depth, String namespace) {
    return depth > 0 && chance(25) ? union(depth, namespace) : branch(depth, namespace);
  }

  private JsonNode branch(int depth, String namespace) {
    if (!names.isEmpty() && chance(18)) {
      String name = names.get(random.nextInt(names.size()));
      String simple = name.substring(name.lastIndexOf('.') + 1);
      String used = qualify(simple, namespace).equals(name) && chance(70) ? simple : name;
      return chance(90) ? new TextNode(used) : decorate(JSON.createObjectNode().put("type", used));
    }
    ObjectNode type = JSON.createObjectNode();
    switch (random.nextInt(depth > 0 ? 12 : 7)) {
      case 0 -> {
        ArrayNode symbols = named(type, "enum", namespace).putArray("symbols").add("A");
        List.of("B", "C", "D").stream().filter(it -> chance(60)).forEach(symbols::add);
        if (chance(30)) type.put("default", "A");
      }
      case 1 -> {
        named(type, "fixed", namespace).put("size", 1 + random.nextInt(4));
        if (chance(30)) type.put("logicalType", "decimal").put("precision", 10).put("scale", 1);
      }
      case 2 -> {
        type.put("type", pick(PRIMITIVES)).put("logicalType", pick("decimal", "decimal", "date", "timestamp-millis", "other"));
        if (chance(70)) type.put("precision", chance(50) ? 4 : 100).put("scale", random.nextInt(4));
      }
      case 7 -> type.put("type", "array").set("items", type(depth - 1, namespace));
      case 8 -> type.put("type", "map").set("values", type(depth - 1, namespace));
      case 9, 10, 11 -> {
        return record(depth, namespace);
      }
      default -> {
        if (chance(85)) return new TextNode(pick(PRIMITIVES));
        type.put("type", pick(PRIMITIVES));
      }
    }
    return decorate(type);
  }

  private JsonNode union(int depth, String namespace) {
    ArrayNode union = JSON.createArrayNode();
    if (chance(50)) union.add("null");
    for (int left = chance(2) ? 0 : 1 + random.nextInt(3); left > 0; left--) {
      JsonNode branch = branch(depth - 1, namespace);
      boolean isRepeated = false;
      for (JsonNode other : union) isRepeated |= label(other).equals(label(branch));
      if (!isRepeated || chance(5)) union.add(branch);
    }
    return union;
  }

  private static String label(JsonNode type) {
    return (type.has("name") ? type.get("name") : type.has("type") ? type.get("type") : type).asText();
  }

  /** Some types share a simple name, because that is all that compatibility compares. */
  private ObjectNode named(ObjectNode type, String keyword, String enclosing) {
    String namespace = chance(25) ? pick(NAMESPACES) : enclosing;
    String name = chance(25) && !names.contains(qualify("Same", namespace)) ? "Same" : "T" + counter++;
    names.add(qualify(name, namespace));
    type.put("type", keyword).put("name", name);
    if (!namespace.isEmpty() && chance(30)) type.put("name", qualify(name, namespace));
    else if (!namespace.equals(enclosing) || chance(20)) type.put("namespace", namespace);
    if (chance(10)) type.putArray("aliases").add(pick("Old", "b.Old", ".Old", "Same", "a.T0")).add("T" + random.nextInt(5));
    return type;
  }

  ObjectNode record(int depth, String enclosing) {
    ObjectNode record = named(JSON.createObjectNode(), chance(3) ? "error" : "record", enclosing);
    ArrayNode fields = record.putArray("fields");
    for (int at = 0, count = random.nextInt(5); at < count; at++) fields.add(field("f" + at, depth - 1, namespaceOf(record, enclosing)));
    return decorate(record);
  }

  private ObjectNode field(String name, int depth, String namespace) {
    ObjectNode field = JSON.createObjectNode().put("name", name);
    field.set("type", type(depth, namespace));
    if (chance(35)) field.set("default", value());
    if (chance(5)) field.put("order", pick("ascending", "descending", "ignore"));
    if (chance(5)) field.putArray("aliases").add("old").add("g" + random.nextInt(3));
    return decorate(field);
  }

  private ObjectNode decorate(ObjectNode object) {
    while (chance(12)) object.set(pick("doc", "p", "q", "Z"), value());
    return object;
  }

  private static void collect(JsonNode type, String namespace, Consumer<JsonNode> replace, List<Slot> slots) {
    slots.add(new Slot(type, namespace, replace));
    for (int index = 0; type.isArray() && index < type.size(); index++) {
      int at = index;
      collect(type.get(at), namespace, it -> ((ArrayNode) type).set(at, it), slots);
    }
    for (String key : List.of("items", "values")) {
      if (type.has(key)) collect(type.get(key), namespace, it -> ((ObjectNode) type).set(key, it), slots);
    }
    for (JsonNode field : type.path("fields")) {
      if (field.has("type")) collect(field.get("type"), namespaceOf(type, namespace), it -> ((ObjectNode) field).set("type", it), slots);
    }
  }

  /** Returns a copy with one random change. */
  JsonNode mutate(JsonNode schema) {
    JsonNode[] root = {schema.deepCopy()};
    List<Slot> slots = new ArrayList<>();
    collect(root[0], "", it -> root[0] = it, slots);
    Slot slot = slots.get(random.nextInt(slots.size()));
    JsonNode type = slot.type();
    if (chance(10)) corrupt(type);
    else if (chance(4)) slot.replace().accept(slots.get(random.nextInt(slots.size())).type().deepCopy());
    else if (chance(8)) slot.replace().accept(type(1, slot.namespace()));
    else if (type instanceof ArrayNode union) mutateUnion(union, slot);
    else if (chance(15)) slot.replace().accept(JSON.createArrayNode().add(branch(1, slot.namespace())).add(type));
    else if (type.has("name") && chance(25)) rename((ObjectNode) type, slot.namespace(), slots);
    else if (type.get("fields") instanceof ArrayNode fields) mutateFields(fields, namespaceOf(type, slot.namespace()));
    else if (type.get("symbols") instanceof ArrayNode symbols) {
      if (chance(30)) ((ObjectNode) type).put("default", pick("A", "B"));
      if (chance(50) && !symbols.isEmpty()) symbols.remove(symbols.size() - 1);
      else symbols.add("S" + counter++);
    } else if (type.has("size")) ((ObjectNode) type).put("size", random.nextInt(5));
    else slot.replace().accept(new TextNode(chance(60) ? pick("int", "long", "float", "double") : pick(PRIMITIVES)));
    return root[0];
  }

  private void corrupt(JsonNode type) {
    JsonNode field = type.path("fields").path(0);
    if (!((field.isObject() && chance(50) ? field : type) instanceof ObjectNode object)) return;
    if (chance(20)) object.remove(pick(ATTRIBUTES));
    else object.set(pick(ATTRIBUTES), value());
  }

  private void mutateUnion(ArrayNode union, Slot slot) {
    if (union.isEmpty() || chance(35)) {
      union.insert(random.nextInt(union.size() + 1), branch(1, slot.namespace()));
      return;
    }
    JsonNode removed = union.remove(random.nextInt(union.size()));
    if (chance(25)) slot.replace().accept(removed);
    else if (chance(35)) union.add(removed);
  }

  private void mutateFields(ArrayNode fields, String namespace) {
    if (fields.isEmpty() || chance(35)) {
      fields.insert(random.nextInt(fields.size() + 1), field("g" + counter++, 1, namespace));
      return;
    }
    if (!(fields.remove(random.nextInt(fields.size())) instanceof ObjectNode field) || chance(35)) return;
    // A moved field can use a name before its definition.
    fields.insert(random.nextInt(fields.size() + 1), field);
    if (chance(60)) {
      if (chance(60)) field.putArray("aliases").add(field.get("name"));
      field.put("name", "g" + counter++);
    }
  }

  private void rename(ObjectNode type, String enclosing, List<Slot> slots) {
    String namespace = namespaceOf(type, enclosing);
    String old = qualify(type.get("name").asText(), namespace);
    String simple = old.substring(old.lastIndexOf('.') + 1);
    String name = qualify(chance(30) ? simple : "T" + counter++, chance(30) ? pick(NAMESPACES) : namespace);
    type.put("name", name).put("namespace", "");
    if (chance(60)) type.putArray("aliases").add(pick(old, old, simple, "." + simple));
    for (Slot use : slots) {
      if (use.type().isTextual() && qualify(use.type().asText(), use.namespace()).equals(old)) use.replace().accept(new TextNode(name));
    }
  }

  /** Writes JSON with shuffled keys, line breaks and comments. */
  String text(JsonNode json) {
    String space = chance(95) ? "" : pick(" ", "\r\n\t", "/* \"1 */", "// é 2\n");
    List<String> parts = new ArrayList<>();
    if (json.isArray()) {
      json.forEach(item -> parts.add(text(item)));
      return space + parts.stream().collect(Collectors.joining(",", "[", "]"));
    }
    if (json.isObject()) {
      json.properties().forEach(entry -> parts.add("\"" + entry.getKey() + "\":" + text(entry.getValue())));
      if (chance(30)) Collections.shuffle(parts, random);
      return space + parts.stream().collect(Collectors.joining(",", "{", "}"));
    }
    try {
      return space + JSON.writeValueAsString(json);
    } catch (JsonProcessingException error) {
      throw new IllegalStateException(error);
    }
  }
}
