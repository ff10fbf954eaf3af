import jakarta.jms.JMSException;
import java.io.File;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.activemq.broker.*;
import org.apache.activemq.broker.region.policy.*;
import org.apache.activemq.command.*;
import org.apache.activemq.jaas.GroupPrincipal;
import org.apache.activemq.security.*;
import org.apache.activemq.store.kahadb.KahaDBPersistenceAdapter;

/** RefusingClassic FOLDER PORT CONTROL_PORT PASSWORD: a Classic that refuses sends on command. refusing.py lists the commands. */
public class RefusingClassic implements Control {
    private final Map<String, String> rules = new ConcurrentHashMap<>();
    private final BrokerService service = new BrokerService();

    @Override
    public Object obey(String command, String name) throws Exception {
        var address = new ActiveMQQueue(name);
        var queue = service.getRegionBroker().getDestinationMap().get(address);
        switch (command) {
            case "count" -> { return queue == null ? 0 : queue.getDestinationStatistics().getMessages().getCount(); }
            case "create" -> service.getDestination(address);
            case "delete" -> service.removeDestination(address);
            case "limit" -> queue.getMemoryUsage().setLimit(20_000);
            default -> rules.put(name, command);
        }
        return 0;
    }

    private Broker rejecting(Broker next) {
        return new BrokerFilter(next) {
            @Override
            public void send(ProducerBrokerExchange exchange, Message message) throws Exception {
                if ("reject".equals(rules.get(message.getDestination().getPhysicalName()))) throw new JMSException("rejected by policy");
                super.send(exchange, message);
            }
        };
    }

    public static void main(String[] arguments) throws Exception {
        var broker = new RefusingClassic();
        BrokerService service = broker.service;
        service.setDataDirectoryFile(new File(arguments[0]));
        service.setUseJmx(false);
        service.setAdvisorySupport(false);
        service.getSystemUsage().setSendFailIfNoSpace(true);
        var policy = new PolicyEntry();
        policy.setPendingQueuePolicy(new VMPendingQueueMessageStoragePolicy());  // so that a queue's messages count towards its limit
        service.setDestinationPolicy(new PolicyMap());
        service.getDestinationPolicy().setDefaultEntry(policy);
        ((KahaDBPersistenceAdapter) service.getPersistenceAdapter()).setJournalDiskSyncStrategy("never");
        var users = List.of(new AuthenticationUser("app", arguments[3], "app"), new AuthenticationUser("admin", arguments[3], "admin"));
        var rights = new DefaultAuthorizationMap() {  // null allows everyone
            @Override public Set<Object> getReadACLs(ActiveMQDestination destination) { return null; }
            @Override public Set<Object> getWriteACLs(ActiveMQDestination destination) { return null; }
            @Override public Set<Object> getAdminACLs(ActiveMQDestination destination) { return Set.of(new GroupPrincipal("admin")); }
        };
        service.setPlugins(new BrokerPlugin[] {new SimpleAuthenticationPlugin(users), new AuthorizationPlugin(rights), broker::rejecting});
        service.addConnector("auto://127.0.0.1:" + arguments[1] + "?wireFormat.amqp.transformer=jms");
        service.start();
        broker.serve(Integer.parseInt(arguments[2]));
    }
}
