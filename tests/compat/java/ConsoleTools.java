import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's own console tools, one command of the file `tools` after the other, and prints "COMMAND: OUTPUT" for each, on one line. What differs from run to run,
 * such as ids, times and which broker leads, is replaced. See ../README.md.
 */
public final class ConsoleTools {
    private final String bootstrap;
    private final String name;

    private ConsoleTools(String bootstrap, String name) {
        this.bootstrap = bootstrap;
        this.name = name;
    }

    /** A tool ends its process when it is done, which here ends only its command. Some catch this, and end once more. */
    private static final class Ended extends RuntimeException {}

    private final List<Runnable> hooks = new ArrayList<>();
    private Integer code;

    private void end(int with) {
        code = code == null ? with : code;
        throw new Ended();
    }

    private String run(String tool, List<String> arguments) throws Exception {
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        PrintStream stdout = System.out;
        PrintStream stderr = System.err;
        PrintStream captured = new PrintStream(printed, true, StandardCharsets.UTF_8);
        System.setOut(captured);
        System.setErr(captured);
        code = null;
        try {
            Class.forName("org.apache.kafka.tools." + tool).getMethod("main", String[].class).invoke(null, (Object) arguments.toArray(new String[0]));
        } catch (InvocationTargetException ended) {
            if (!(ended.getCause() instanceof Ended)) {
                throw ended;
            }
        } finally {
            hooks.forEach(Runnable::run);
            hooks.clear();
            System.setOut(stdout);
            System.setErr(stderr);
        }
        return normal(printed.toString(StandardCharsets.UTF_8)) + (code == null || code == 0 ? "" : " / exit " + code);
    }

    private String normal(String printed) {
        String constant = printed.replace(name, "NAME").replaceAll("[ \\t]+", " ").replaceAll("127\\.0\\.0\\.1[: ]\\d+(,127\\.0\\.0\\.1:\\d+)*", "HOST")
            .replaceAll("(?<![\\w-])-(?=[\\w-]*[A-Z])[\\w-]{21}(?![\\w.-])", "ID") // a random id can begin with a dash; an option has no capital
            .replaceAll("/127\\.0\\.0\\.1", "/HOST").replaceAll("\\b[0-9A-Za-z_-]{22}(?![\\w.])", "ID")
            .replaceAll("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UUID").replaceAll("\\b\\d{13}\\b", "TIME")
            .replaceAll("\\b[1-3](, ?[1-3])+\\b", "BROKERS").replaceAll("(Leader: |HOST \\(|\"broker\":|controller )[1-3]", "$1N")
            .replaceAll("\"/[^\"]*\"", "DIRECTORY").replaceAll("(Epoch: |\"size\":|HighWatermark: |LeaderId: |MaxFollowerLag\\w*: |\"NAME-)\\d+", "$1N")
            .replaceAll("min.insync.replicas=2,|\"directoryId\": \"ID\", ", "") // Kafka's cluster has these, or not, by its own settings
            .replaceAll("[1-3] ID \\d+ \\d+ (\\S+ \\S+) \\w+", "VOTER $1").replaceAll("\\d+ 0 -1 1 TIME", "PRODUCER 0 -1 1 TIME")
            .replaceAll("(\\w+Exception): .*", "$1").replaceAll("(Could not upgrade [\\w.]+ to \\d+\\.) .*", "$1"); // every broker has words of its own
        return constant.lines().map(String::strip)
            .filter(line -> !line.matches("|null|.*ConsoleTools\\$Ended.*|\\[.*|at .*|\\.\\.\\. .* more|Caused by: .*|min.insync.replicas=2 .*"))
            .sorted().distinct().collect(Collectors.joining(" / "));
    }

    /** Lists have the groups of other runs too. */
    private String ofThisRun(String output) {
        return List.of(output.split(" / ")).stream().filter(line -> line.contains("NAME") || line.equals(line.toUpperCase())).collect(Collectors.joining(" / "));
    }

    /** What a line has after "<<<" is standard input, word by word; after "<<" it is written into a file, whose name takes its place. */
    private List<String> arguments(String line, Path work) throws IOException {
        String text = line.replace("NAME", name).replace("BOOTSTRAP", bootstrap);
        int input = text.indexOf(" <<<");
        if (input >= 0) {
            System.setIn(new ByteArrayInputStream((text.substring(input + 4).strip().replace(' ', '\n') + "\n").getBytes(StandardCharsets.UTF_8)));
            text = text.substring(0, input);
        }
        int at = text.indexOf(" <<");
        List<String> words = new ArrayList<>(List.of((at < 0 ? text : text.substring(0, at)).split(" +")));
        if (at >= 0) {
            Path file = work.resolve("input.json");
            Files.writeString(file, text.substring(at + 3).strip());
            words.add(file.toString());
        }
        return words;
    }

    public static void main(String[] args) throws Exception {
        Set<String> wanted = Set.copyOf(List.of(args).subList(3, args.length));
        ConsoleTools tools = new ConsoleTools(args[1], args[2]);
        Exit.setExitProcedure((code, message) -> tools.end(code));
        Exit.setShutdownHookAdder((name, hook) -> tools.hooks.add(hook));
        Path work = Files.createTempDirectory("console-tools");
        for (String line : Files.readAllLines(Path.of(args[0]))) {
            int colon = line.indexOf(": ");
            if (line.startsWith("#") || colon < 0 || (!wanted.isEmpty() && !wanted.contains(line.substring(0, colon)))) {
                continue;
            }
            List<String> words = tools.arguments(line.substring(colon + 2), work);
            List<String> arguments = new ArrayList<>(words.subList(1, words.size()));
            if (!arguments.contains("--bootstrap-server")) {
                arguments.addAll(0, List.of("--bootstrap-server", tools.bootstrap));
            }
            String outcome;
            try {
                outcome = tools.run(words.get(0), arguments);
                for (int tries = 0; tries < 60 && outcome.contains("is still in progress"); tries++) {
                    Thread.sleep(500);
                    outcome = tools.run(words.get(0), arguments);
                }
                outcome = words.contains("--list") ? tools.ofThisRun(outcome) : outcome;
            } catch (InvocationTargetException error) {
                outcome = "error " + tools.normal(error.getCause().toString());
            }
            System.out.println((line.substring(0, colon) + ": ok " + outcome).strip());
            System.out.flush();
        }
        Files.deleteIfExists(work.resolve("input.json"));
        Files.delete(work);
        Runtime.getRuntime().halt(0); // since exiting is what the tools no longer can
    }
}
