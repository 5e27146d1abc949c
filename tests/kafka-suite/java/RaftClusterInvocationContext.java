package org.apache.kafka.common.test.junit;

import java.nio.file.Path;
import java.util.List;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.junit.jupiter.api.extension.*;

/** Precedes Kafka's class of this name on the class path, so that each test gets drave brokers. */
public class RaftClusterInvocationContext implements TestTemplateInvocationContext {
    /** Kafka runs most tests with separate and with combined controllers. drave has one mode. */
    static final String DUPLICATE = "duplicate";

    private final ClusterConfig config;
    private final boolean combined;

    public RaftClusterInvocationContext(String name, ClusterConfig config, boolean combined) {
        this.config = config;
        this.combined = combined;
    }

    @Override
    public List<Extension> getAdditionalExtensions() {
        DraveCluster cluster = new DraveCluster(config);
        ExecutionCondition once = test -> !combined && config.clusterTypes().contains(Type.CO_KRAFT)
            ? ConditionEvaluationResult.disabled(DUPLICATE)
            : ConditionEvaluationResult.enabled("");
        BeforeEachCallback start = test -> {
            if (config.isAutoStart()) cluster.start();
        };
        AfterEachCallback finish = test -> cluster.finish(Path.of(
            "brokers", test.getRequiredTestClass().getSimpleName(), test.getRequiredTestMethod().getName()));
        return List.of(once, start, finish, new ClusterInstanceParameterResolver(cluster));
    }
}
