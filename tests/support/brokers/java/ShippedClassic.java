import java.io.File;
import java.util.List;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.region.policy.ConstantPendingMessageLimitStrategy;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;

/** ShippedClassic FOLDER URI... : runs ActiveMQ Classic with the settings of its shipped activemq.xml, and a connector per URI.
 * Everything that the file leaves out has its default: KahaDB, advisories and virtual topics are on, and the scheduler is off. */
public class ShippedClassic {
    public static void main(String[] arguments) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setDataDirectoryFile(new File(arguments[0]));
        broker.getManagementContext().setCreateConnector(false);
        broker.getSystemUsage().getMemoryUsage().setPercentOfJvmHeap(70);
        ConstantPendingMessageLimitStrategy backlog = new ConstantPendingMessageLimitStrategy();
        backlog.setLimit(1000);
        PolicyEntry topics = new PolicyEntry();
        topics.setTopic(">");
        topics.setPendingMessageLimitStrategy(backlog);
        PolicyMap policies = new PolicyMap();
        policies.setPolicyEntries(List.of(topics));
        broker.setDestinationPolicy(policies);
        for (String uri : List.of(arguments).subList(1, arguments.length))
            broker.addConnector(uri + "?maximumConnections=1000&wireFormat.maxFrameSize=10485760");
        broker.start();
        broker.waitUntilStarted();
        System.out.println("CLASSIC READY");
        broker.waitUntilStopped();
    }
}
