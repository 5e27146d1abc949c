package org.apache.kafka.common.test.junit;

import java.net.Socket;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import kafka.network.SocketServer;
import kafka.server.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.plain.PlainLoginModule;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.*;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.*;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.mockito.Mockito;
import org.mockito.stubbing.Answer;
import org.opentest4j.TestAbortedException;

/** drave processes behind Kafka's test interface. A test that needs a broker's Java objects is aborted. */
class DraveCluster implements ClusterInstance {
    private static final int BASE_PORT = Integer.getInteger("base.port");
    private static final String KEYSTORE = Path.of("localhost.p12").toAbsolutePath().toString();
    private static final String PASSWORD = "changeit";
    private final ClusterConfig config;
    private final Map<Integer, Process> processes = new TreeMap<>();
    private final Map<Integer, KafkaBroker> brokers = new TreeMap<>();
    private Path directory;
    private Path passwordFile;
    private Admin admin;
    private volatile TestAbortedException abort;

    DraveCluster(ClusterConfig config) { this.config = config; }

    private static int port(int id) { return BASE_PORT + 3 * id; }

    private TestAbortedException internal(String what) {
        abort = new TestAbortedException("needs Kafka's " + what);
        return abort;
    }

    private static <T> T unchecked(Callable<T> action) {
        try {
            return action.call();
        } catch (RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw new RuntimeException(e);
        }
    }

    private static void await(String what, Callable<Boolean> condition) {
        long deadline = System.currentTimeMillis() + 40_000;
        while (!unchecked(condition)) {
            if (System.currentTimeMillis() > deadline) throw new AssertionError("timed out: " + what);
            Utils.sleep(50);
        }
    }

    private <T> T stub(Class<T> type, Map<String, Answer<?>> methods) {
        return Mockito.mock(type, Mockito.withSettings().stubOnly().mockMaker("mock-maker-subclass").defaultAnswer(call -> {
            String name = call.getMethod().getName();
            if (name.equals("toString")) return type.getSimpleName();
            if (!methods.containsKey(name)) throw internal(type.getSimpleName() + "." + name);
            return methods.get(name).answer(call);
        }));
    }

    private Properties settings(int id) {
        Properties settings = new Properties();
        settings.put("offsets.topic.num.partitions", "2");
        settings.put("default.replication.factor", "1");
        settings.putAll(config.serverProperties());
        settings.putAll(config.perServerOverrideProperties().getOrDefault(id, Map.of()));
        settings.put("offsets.topic.replication.factor", "" + Math.min(3, config.numBrokers()));
        settings.put("node.id", "" + id);
        settings.put("process.roles", "broker,controller");
        settings.put("log.dirs", directory.resolve("data" + id).toString());
        settings.put("listeners", protocol() + "://localhost:" + port(id) + ",CONTROLLER://127.0.0.1:" + (port(id) + 1));
        settings.put("advertised.listeners", protocol() + "://localhost:" + port(id));
        settings.put("controller.listener.names", "CONTROLLER");
        settings.put("controller.quorum.voters",
            brokerIds().stream().map(it -> it + "@127.0.0.1:" + (port(it) + 1)).collect(Collectors.joining(",")));
        settings.put("http_listen", "127.0.0.1:" + (port(id) + 2));
        settings.put("peer_dead_after_ms", "3000");
        if (protocol().equals("SSL")) {
            settings.put("listener.security.protocol.map", "SSL:SSL,CONTROLLER:PLAINTEXT");
            settings.put("ssl.keystore.location", KEYSTORE);
            settings.put("ssl.keystore.password", PASSWORD);
        }
        if (usesSasl()) {
            settings.putIfAbsent("sasl.enabled.mechanisms", "PLAIN");
            settings.put("sasl.admin.password.file", passwordFile.toString());
        }
        return settings;
    }

    private boolean usesSasl() { return protocol().equals("SASL_PLAINTEXT"); }

    /** Kafka's superuser comes from a JAAS file. Clients authenticate as drave's superuser instead. */
    public Map<String, Object> setClientSaslConfig(Map<String, Object> settings) {
        if (!usesSasl()) return settings;
        Map<String, Object> secured = new HashMap<>(settings);
        secured.putIfAbsent("sasl.jaas.config",
            PlainLoginModule.class.getName() + " required username=admin password=" + PASSWORD + ";");
        return ClusterInstance.super.setClientSaslConfig(secured);
    }

    private String protocol() { return config.brokerSecurityProtocol().name; }

    public Map<String, Object> setClientSslConfig(Map<String, Object> settings) {
        if (!protocol().equals("SSL")) return settings;
        Map<String, Object> secured = new HashMap<>(Map.of(
            "security.protocol", "SSL", "ssl.truststore.location", KEYSTORE, "ssl.truststore.password", PASSWORD));
        secured.putAll(settings);
        return secured;
    }

    private Path log(int id) { return directory.resolve(id + ".log"); }

    private void launch(int id, Map<String, Object> overrides) {
        unchecked(() -> {
            Properties settings = settings(id);
            overrides.forEach((key, value) -> settings.put(key, value.toString()));
            Path file = directory.resolve(id + ".properties");
            try (var writer = Files.newBufferedWriter(file)) { settings.store(writer, null); }
            return processes.put(id, new ProcessBuilder(System.getProperty("drave"), "server", "--cluster-id-file=", "--config", file.toString())
                .redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log(id).toFile())).start());
        });
    }

    private Optional<List<TopicPartitionInfo>> partitions(String topic) throws InterruptedException {
        try {
            return Optional.of(admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions());
        } catch (ExecutionException e) {
            return Optional.empty();
        }
    }

    private KafkaBroker broker(int id) {
        Properties settings = settings(id);
        settings.put("unstable.api.versions.enable", "false");
        settings.put("inter.broker.listener.name", protocol());
        settings.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
        KafkaConfig kafkaConfig = new KafkaConfig(settings, false);
        SocketServer sockets = stub(SocketServer.class, Map.of("boundPort", call -> port(id)));
        GroupCoordinator groups = stub(GroupCoordinator.class, Map.of("groupMetadataTopicConfigs", call -> Map.of()));
        MetadataCache metadata = stub(MetadataCache.class, Map.of(
            "numPartitions", call -> partitions(call.getArgument(0)).map(List::size),
            "getLeaderAndIsr", call -> partitions(call.getArgument(0)).map(it -> it.get(call.<Integer>getArgument(1))).map(it ->
                new LeaderAndIsr(it.leader() == null ? -1 : it.leader().id(), it.isr().stream().map(node -> node.id()).toList()))));
        KafkaApis apis = stub(KafkaApis.class, Map.of("brokerId", call -> id));
        Map<String, Answer<?>> methods = new HashMap<>();
        methods.put("config", call -> kafkaConfig);
        methods.put("socketServer", call -> sockets);
        methods.put("boundPort", call -> port(id));
        methods.put("groupCoordinator", call -> groups);
        methods.put("metadataCache", call -> metadata);
        methods.put("dataPlaneRequestProcessor", call -> apis);
        methods.put("brokerState", call -> processes.containsKey(id) ? BrokerState.RUNNING : BrokerState.NOT_RUNNING);
        methods.put("isShutdown", call -> !processes.containsKey(id));
        methods.put("shutdown", call -> { shutdownBroker(id); return null; });
        methods.put("awaitShutdown", call -> null); // shutdown waits for the process
        methods.put("startup", call -> { startBroker(id); return null; });
        return stub(KafkaBroker.class, methods);
    }

    /** Empty for the helpers that wait for each controller's log, but a lookup returns the topic ids. */
    public Map<Integer, ControllerServer> controllers() {
        var controller = stub(org.apache.kafka.controller.Controller.class, Map.of("findAllTopicIds", call -> CompletableFuture.completedFuture(
            admin.listTopics().listings().get().stream().collect(Collectors.toMap(TopicListing::name, TopicListing::topicId)))));
        return new HashMap<>() {
            public ControllerServer get(Object id) { return stub(ControllerServer.class, Map.of("controller", call -> controller)); }
        };
    }

    public void start() {
        if (started()) return;
        directory = unchecked(() -> Files.createTempDirectory("cluster"));
        passwordFile = unchecked(() -> Files.writeString(Files.createTempFile(directory, "password", ""), PASSWORD));
        brokerIds().forEach(id -> launch(id, Map.of()));
        waitForReadyBrokers();
        config.features().forEach((feature, level) -> {
            if (level != 0) return;
            var disable = Map.of(feature.featureName(), new FeatureUpdate(level, FeatureUpdate.UpgradeType.SAFE_DOWNGRADE));
            unchecked(() -> admin.updateFeatures(disable).all().get());
        });
    }

    public void waitForReadyBrokers() {
        processes.forEach((id, process) -> await("broker " + id, () -> {
            if (!process.isAlive()) throw new AssertionError("broker exited: " + Files.readString(log(id)));
            try (Socket socket = new Socket("localhost", port(id))) { return true; } catch (java.io.IOException e) { return false; }
        }));
        if (admin == null) admin = admin();
        await("all brokers", () -> admin.describeCluster().nodes().get().size() >= processes.size());
        await("coordinators", () -> hasLeaders("__consumer_offsets", 1));
    }

    private boolean hasLeaders(String topic, int count) throws InterruptedException {
        return partitions(topic).filter(all -> all.size() >= count && (processes.size() < config.numBrokers() || all.stream().allMatch(it -> it.leader() != null))).isPresent();
    }

    public void stop() {
        if (admin != null) admin.close(java.time.Duration.ofSeconds(1));
        processes.values().forEach(it -> unchecked(() -> it.destroyForcibly().waitFor()));
        processes.clear();
    }

    /** Stops the brokers and keeps their logs. Reports the faults that the test may have missed. */
    void finish(Path logs) throws java.io.IOException {
        boolean hasExited = !processes.values().stream().allMatch(Process::isAlive);
        stop();
        if (started()) {
            Path kept = Files.createTempDirectory(Files.createDirectories(logs), "");
            for (int id : brokerIds()) Files.move(log(id), kept.resolve(id + ".log"));
            Utils.delete(directory.toFile());
        }
        if (hasExited) throw new AssertionError("a broker exited: see " + logs);
        if (abort != null) throw abort;
    }

    public void shutdownBroker(int id) {
        Process process = processes.remove(id);
        if (process == null) return;
        process.destroy();
        unchecked(process::waitFor);
        if (config.numBrokers() > 1 && 2 * processes.size() <= config.numBrokers()) throw internal("availability without a majority");
    }

    public void startBroker(int id) { if (!processes.containsKey(id)) restartBroker(id, Map.of()); }
    public void restartBroker(int id, Map<String, Object> overrides) { shutdownBroker(id); launch(id, overrides); waitForReadyBrokers(); }
    public void restartBrokersWithSwappedClientListenerPorts(int a, int b) { throw internal("port swap"); }
    public Map<Integer, KafkaBroker> brokers() { brokerIds().forEach(id -> brokers.computeIfAbsent(id, this::broker)); return brokers; }
    public Set<Integer> brokerIds() { return IntStream.range(0, config.numBrokers()).boxed().collect(Collectors.toCollection(TreeSet::new)); }
    public List<Integer> brokerBoundPorts() { return brokerIds().stream().map(DraveCluster::port).toList(); }
    public String bootstrapServers() { return brokerIds().stream().map(id -> "localhost:" + port(id)).collect(Collectors.joining(",")); }
    public String bootstrapControllers() { throw internal("controller listener"); }
    public List<Integer> controllerBoundPorts() { throw internal("controller listener"); }
    public Set<Integer> controllerIds() { return Set.of(0); }
    public Type type() { return Type.CO_KRAFT; }
    public ClusterConfig config() { return config; }
    public ListenerName clientListener() { return new ListenerName(protocol()); }
    public ListenerName controllerListenerName() { return new ListenerName("CONTROLLER"); }
    public String clusterId() { return unchecked(() -> admin.describeCluster().clusterId().get()); }
    public Set<GroupProtocol> supportedGroupProtocols() { return EnumSet.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER); }
    public Optional<FaultHandlerException> firstFatalException() { return Optional.empty(); }
    public Optional<FaultHandlerException> firstNonFatalException() { return Optional.empty(); }
    public boolean started() { return directory != null; }
    public boolean stopped() { return started() && processes.isEmpty(); }
    public void ensureConsistentMetadata() { Utils.sleep(200); }
    public void waitTopicCreation(String topic, int count) { await("creation of " + topic, () -> hasLeaders(topic, count)); }
    public void waitTopicDeletion(String topic) { await("deletion of " + topic, () -> partitions(topic).isEmpty()); }

    public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        await("ACLs " + entries, () ->
            admin.describeAcls(filter).values().get().stream().map(AclBinding::entry).collect(Collectors.toSet()).equals(Set.copyOf(entries)));
    }
}
