import java.io.BufferedReader;
import java.io.InputStreamReader;

/**
 * Runs one main method for each line of input, which has a class name and its arguments. A short
 * run of Kafka's tools in a new JVM would mostly measure the JIT compiler.
 */
public class Repeat {
    public static void main(String[] unused) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ", 2);
            Class.forName(words[0]).getMethod("main", String[].class).invoke(null, (Object) words[1].split(" "));
            System.out.println("end of run");
        }
    }
}
