import java.io.File;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.activemq.artemis.api.core.*;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.config.impl.SecurityConfiguration;
import org.apache.activemq.artemis.core.security.Role;
import org.apache.activemq.artemis.core.server.*;
import org.apache.activemq.artemis.core.server.plugin.ActiveMQServerPlugin;
import org.apache.activemq.artemis.core.settings.impl.AddressFullMessagePolicy;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;
import org.apache.activemq.artemis.core.transaction.Transaction;
import org.apache.activemq.artemis.spi.core.security.ActiveMQJAASSecurityManager;
import org.apache.activemq.artemis.spi.core.security.jaas.InVMLoginModule;

/** RefusingArtemis FOLDER PORT CONTROL_PORT PASSWORD: an Artemis that refuses sends on command. refusing.py lists the commands. */
public class RefusingArtemis implements Control, ActiveMQServerPlugin {
    private final Map<String, String> rules = new ConcurrentHashMap<>();
    private ActiveMQServer server;

    @Override
    public void beforeSend(ServerSession session, Transaction tx, Message message, boolean direct, boolean noCreate)
            throws ActiveMQException {
        String rule = rules.getOrDefault(String.valueOf(message.getAddress()), "");
        if (rule.equals("reject") || rule.equals("reject-marked") && message.containsProperty("bad")) {
            throw new ActiveMQException("rejected by policy");
        }
    }

    @Override
    public Object obey(String command, String name) throws Exception {
        var queue = server.locateQueue(name);
        switch (command) {
            case "count" -> { return queue == null ? 0 : queue.getMessageCount(); }
            case "exists" -> { return queue == null ? 0 : 1; }
            case "create" -> server.createQueue(QueueConfiguration.of(name).setRoutingType(RoutingType.ANYCAST).setAutoCreateAddress(true));
            case "delete" -> server.destroyQueue(SimpleString.of(name), null, false, true, false);
            case "limit" -> limit(name, AddressFullMessagePolicy.FAIL);
            case "block" -> limit(name, AddressFullMessagePolicy.BLOCK);
            default -> rules.put(name, command);
        }
        return 0;
    }

    private void limit(String name, AddressFullMessagePolicy policy) {
        server.getAddressSettingsRepository().addMatch(name, new AddressSettings().setMaxSizeBytes(20_000).setAddressFullMessagePolicy(policy));
    }

    public static void main(String[] arguments) throws Exception {
        var configuration = new ConfigurationImpl().setJournalType(JournalType.NIO).setJournalDatasync(false)
            .setJMXManagementEnabled(false).setMaxDiskUsage(100).setAddressQueueScanPeriod(500)
            .addAcceptorConfiguration("all", "tcp://127.0.0.1:" + arguments[1] + "?protocols=AMQP,CORE");
        configuration.setBrokerInstance(new File(arguments[0]));
        configuration.addAddressSetting("#", new AddressSettings().setDeadLetterAddress(SimpleString.of("DLQ")));
        configuration.putSecurityRoles("#", Set.of(
            new Role("admin", true, true, true, true, true, true, true, true, true, true),
            new Role("app", true, true, false, false, false, false, false, true, false, false)));
        var users = new SecurityConfiguration();
        for (String user : List.of("admin", "app")) {
            users.addUser(user, arguments[3]);
            users.addRole(user, user);
        }
        var broker = new RefusingArtemis();
        var security = new ActiveMQJAASSecurityManager(InVMLoginModule.class.getName(), users);
        broker.server = ActiveMQServers.newActiveMQServer(configuration, null, security, true);
        broker.server.registerBrokerPlugin(broker);
        broker.server.start();
        broker.obey("create", "DLQ");
        broker.serve(Integer.parseInt(arguments[2]));
    }
}
