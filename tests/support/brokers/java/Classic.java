import java.io.File;
import java.net.URI;
import java.util.List;
import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.TransportConnector;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;
import org.apache.activemq.broker.region.policy.VMPendingQueueMessageStoragePolicy;
import org.apache.activemq.security.AuthenticationUser;
import org.apache.activemq.security.AuthorizationEntry;
import org.apache.activemq.security.AuthorizationPlugin;
import org.apache.activemq.security.DefaultAuthorizationMap;
import org.apache.activemq.security.SimpleAuthenticationPlugin;

/** Classic FOLDER PORT USER : runs a durable ActiveMQ Classic in this process. BROKER_PASSWORD holds the password of all users.
 * The user "poor" may use only the `live.` and `absent.` queues, and the user "sender" may only write to max3.inbox. */
public class Classic {
    /** Grants groups access to the destinations that match a name. The permissions of matching entries add up. */
    private static AuthorizationEntry allowed(boolean topic, String names, String groups) throws Exception {
        AuthorizationEntry entry = new AuthorizationEntry();
        if (topic) entry.setTopic(names); else entry.setQueue(names);
        entry.setRead(groups);
        entry.setWrite(groups);
        entry.setAdmin(groups);
        return entry;
    }

    /** Returns a policy without the expiry scan, which lets messages overtake each other. They still expire at their dispatch. */
    private static PolicyEntry policy(String queues) {
        PolicyEntry policy = new PolicyEntry();
        policy.setQueue(queues);
        policy.setExpireMessagesPeriod(0);
        return policy;
    }

    public static void main(String[] arguments) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setBrokerName("jmsclient-tests");
        broker.setDataDirectoryFile(new File(arguments[0]));
        broker.setUseJmx(false);
        broker.setSchedulerSupport(true);
        broker.setAdvisorySupport(false);
        broker.setUseShutdownHook(true);
        broker.getSystemUsage().getStoreUsage().setLimit(256L << 20);
        broker.getSystemUsage().getTempUsage().setLimit(256L << 20);  // Classic drops non-persistent messages if this is full
        broker.getSystemUsage().getJobSchedulerUsage().setLimit(64L << 20);
        broker.getSystemUsage().getMemoryUsage().setLimit(64L << 20);
        SimpleAuthenticationPlugin authentication =
            new SimpleAuthenticationPlugin(List.of(
                new AuthenticationUser(arguments[2], System.getenv("BROKER_PASSWORD"), "users"),
                new AuthenticationUser("sender", System.getenv("BROKER_PASSWORD"), "sender"),
                new AuthenticationUser("poor", System.getenv("BROKER_PASSWORD"), "poor")));
        authentication.setAnonymousAccessAllowed(false);
        DefaultAuthorizationMap rights = new DefaultAuthorizationMap();
        AuthorizationEntry inbox = allowed(false, "max3.inbox", "users");
        inbox.setWrite("sender");
        AuthorizationEntry absent = allowed(false, "absent.>", "poor");
        absent.setAdmin("users");  // so "poor" cannot create these queues
        rights.setAuthorizationEntries(
            List.of(inbox, absent, allowed(false, ">", "users"), allowed(true, ">", "users"), allowed(false, "live.>", "poor")));
        broker.setPlugins(new BrokerPlugin[] {authentication, new AuthorizationPlugin(rights)});
        PolicyEntry scanned = policy("max3.inbox");
        scanned.setExpireMessagesPeriod(500);
        PolicyEntry flooded = policy("live.flood.>");  // without the scan, their large messages fill the temporary store
        flooded.setExpireMessagesPeriod(500);
        PolicyEntry small = policy("q.small");
        small.setMemoryLimit(20_000);
        small.setPendingQueuePolicy(new VMPendingQueueMessageStoragePolicy());  // so that persistent messages count too
        PolicyMap policies = new PolicyMap();
        policies.setPolicyEntries(List.of(policy(">"), scanned, flooded, small));
        broker.setDestinationPolicy(policies);
        String options = System.getenv().getOrDefault("BROKER_OPTIONS", "");
        TransportConnector connector = new TransportConnector();  // listens only once this broker has the store's lock
        connector.setUri(new URI(System.getenv().getOrDefault("BROKER_SCHEME", "amqp") + "://127.0.0.1:" + arguments[1] + options));
        broker.addConnector(connector);
        broker.start();
        broker.waitUntilStarted();
        System.out.println("CLASSIC READY");
        broker.waitUntilStopped();
    }
}
