import java.io.*;
import java.nio.file.*;
import java.security.cert.*;
import java.util.*;
import javax.net.ssl.*;
import sun.security.util.HostnameChecker;

/** Prints the verdict of Java's PKIX trust manager, which Kafka uses, for each "PURPOSE FOLDER". */
public class Verdicts {
    public static void main(String[] arguments) {
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] words = line.split(" ", 2);
            try {
                verify(words[0], Path.of(words[1]));
                System.out.println("ok");
            } catch (Exception error) {
                System.out.println(String.valueOf(error.getMessage()).replaceAll("\\s+", " "));
            }
        });
    }

    static InputStream read(Path folder, String name) throws IOException {
        return new ByteArrayInputStream(Files.readAllBytes(folder.resolve(name)));
    }

    static void verify(String purpose, Path folder) throws Exception {
        var factory = CertificateFactory.getInstance("X.509");
        var anchors = new HashSet<TrustAnchor>();
        for (var entry : factory.generateCertificates(read(folder, "trusted.pem"))) {
            anchors.add(new TrustAnchor((X509Certificate) entry, null));
        }
        var parameters = new PKIXBuilderParameters(anchors, null);
        parameters.setRevocationEnabled(Files.exists(folder.resolve("crls.pem")));
        if (parameters.isRevocationEnabled()) {
            var crls = new CollectionCertStoreParameters(factory.generateCRLs(read(folder, "crls.pem")));
            parameters.addCertStore(CertStore.getInstance("Collection", crls));
        }
        var managers = TrustManagerFactory.getInstance("PKIX");
        managers.init(new CertPathTrustManagerParameters(parameters));
        var manager = (X509TrustManager) managers.getTrustManagers()[0];
        var chain = factory.generateCertificates(read(folder, "chain.pem")).toArray(new X509Certificate[0]);
        if (purpose.equals("client")) {
            manager.checkClientTrusted(chain, "UNKNOWN");
        } else {
            manager.checkServerTrusted(chain, "UNKNOWN");
            HostnameChecker.getInstance(HostnameChecker.TYPE_TLS).match("x.a.test", chain[0]);
        }
    }
}
