package org.apache.kafka.common.test.junit;

import java.io.*;
import java.lang.reflect.Method;
import java.util.*;
import org.apache.kafka.common.utils.internals.Exit;
import org.junit.platform.commons.support.*;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/**
 * Usage: Runner CLASS#METHOD_REGEX...
 *
 * Runs cluster tests, and appends their results to results.tsv. The runners of one working
 * directory share the tests: the first to create a file in claims/ runs that method.
 */
public class Runner implements TestExecutionListener {
    private final String name;
    private long startedAt = System.nanoTime();

    private Runner(String name) { this.name = name; }

    public static void main(String[] selections) {
        Runtime.getRuntime().addShutdownHook(new Thread(() ->
            ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        // After a reset, a tool that exits throws an exception instead of ending the JVM. Some tests
        // rely on a reset by an earlier test of their class, which another runner may have claimed.
        Exit.resetExitProcedure();
        Exit.resetHaltProcedure();
        Launcher launcher = LauncherFactory.create();
        // A failed test can leave threads that would keep the JVM alive.
        try {
            for (String selection : selections) {
                String[] parts = selection.split("#", 2);
                run(launcher, Class.forName(parts[0]), parts[1]);
            }
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void run(Launcher launcher, Class<?> type, String pattern) throws IOException {
        for (Method method : ReflectionSupport.findMethods(type, Runner::isClusterTest, HierarchyTraversalMode.TOP_DOWN)) {
            String name = type.getSimpleName() + "." + method.getName();
            if (!method.getName().matches(pattern) || !new File("claims", name).createNewFile()) continue;
            launcher.execute(LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectMethod(type, method))
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .build(), new Runner(name));
        }
    }

    private static boolean isClusterTest(Method method) {
        return Arrays.stream(method.getAnnotations())
            .anyMatch(it -> it.annotationType().getSimpleName().matches("ClusterTests?|ClusterTemplate"));
    }

    @Override
    public void executionStarted(TestIdentifier test) { startedAt = System.nanoTime(); }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        if (!reason.equals(RaftClusterInvocationContext.DUPLICATE)) report(test, "SKIPPED", reason);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        Optional<Throwable> error = result.getThrowable();
        error.ifPresent(Throwable::printStackTrace);
        if (test.isTest() || error.isPresent()) {
            report(test, result.getStatus().name(), error.map(Runner::describe).orElse(""));
        }
    }

    private static String describe(Throwable error) {
        return error + " at " + Arrays.stream(error.getStackTrace())
            .filter(frame -> frame.getClassName().endsWith("Test")).limit(4)
            .map(frame -> frame.getMethodName() + ":" + frame.getLineNumber()).toList();
    }

    private void report(TestIdentifier test, String status, String detail) {
        String variant = test.isTest() ? test.getUniqueIdObject().getLastSegment().getValue() : "";
        long seconds = (System.nanoTime() - startedAt) / 1_000_000_000;
        String line = String.join("\t", status, name + variant, "" + seconds, detail.replaceAll("\\s+", " "));
        // A single write, so that the lines of several runners do not interleave.
        try (var results = new FileOutputStream("results.tsv", true)) {
            results.write((line + "\n").getBytes());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
