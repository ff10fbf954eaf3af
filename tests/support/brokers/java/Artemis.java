import io.netty.channel.EventLoop;
import java.lang.management.ManagementFactory;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import org.apache.activemq.artemis.core.config.FileDeploymentManager;
import org.apache.activemq.artemis.core.config.impl.FileConfiguration;
import org.apache.activemq.artemis.core.server.ActiveMQServer;
import org.apache.activemq.artemis.core.server.ActiveMQServers;
import org.apache.activemq.artemis.core.server.ServerConsumer;
import org.apache.activemq.artemis.core.server.plugin.ActiveMQServerConsumerPlugin;
import org.apache.activemq.artemis.protocol.amqp.broker.ActiveMQProtonRemotingConnection;
import org.apache.activemq.artemis.protocol.amqp.proton.handler.ProtonHandler;
import org.apache.activemq.artemis.spi.core.security.ActiveMQJAASSecurityManager;

/** Artemis BROKER_XML_URL PREFIX : runs ActiveMQ Artemis in this process, with the users of the JAAS domain "activemq".
 * An AMQP connection that consumes from a queue with the prefix gets a PausingLoop. */
public class Artemis implements ActiveMQServerConsumerPlugin {
    private final ActiveMQServer server;
    private final String prefix;

    private Artemis(ActiveMQServer server, String prefix) {
        this.server = server;
        this.prefix = prefix;
    }

    /** A connection's event loop that delays the thread which submits the answer to a drain, as a busy machine can.
     * Artemis marks the drain as finished only afterwards, and ignores any drain that arrives during the delay. */
    private record PausingLoop(EventLoop loop) implements InvocationHandler {
        private static final int PAUSE_MILLISECONDS = 30;

        @Override
        public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
            try {
                return method.invoke(loop, arguments);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            } finally {
                if (method.getName().equals("execute") && isAnsweringDrain()) Thread.sleep(PAUSE_MILLISECONDS);
            }
        }

        private static boolean isAnsweringDrain() {
            return Arrays.stream(new Throwable().getStackTrace()).anyMatch(call -> call.getMethodName().contains("$flushDrain"));
        }
    }

    @Override
    public void afterCreateConsumer(ServerConsumer consumer) {
        if (consumer.getQueueName().toString().startsWith(prefix)
                && server.getSessionByID(consumer.getSessionName()).getRemotingConnection()
                    instanceof ActiveMQProtonRemotingConnection connection) {
            installPausingLoop(connection.getAmqpConnection().getHandler());
        }
    }

    private static void installPausingLoop(ProtonHandler handler) {
        try {
            Field executor = ProtonHandler.class.getDeclaredField("workerExecutor");
            executor.setAccessible(true);
            if (executor.get(handler) instanceof EventLoop loop && !(loop instanceof Proxy)) {
                Class<?>[] interfaces = {EventLoop.class};
                executor.set(handler, Proxy.newProxyInstance(Artemis.class.getClassLoader(), interfaces, new PausingLoop(loop)));
            }
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("Artemis has changed its ProtonHandler: adapt installPausingLoop", error);
        }
    }

    private void stop() {
        try {
            server.stop();
        } catch (Exception error) {
            error.printStackTrace();
        }
    }

    public static void main(String[] arguments) throws Exception {
        var configuration = new FileConfiguration();
        new FileDeploymentManager(arguments[0]).addDeployable(configuration).readConfiguration();
        var security = new ActiveMQJAASSecurityManager("activemq");
        var server = ActiveMQServers.newActiveMQServer(configuration, ManagementFactory.getPlatformMBeanServer(), security);
        var broker = new Artemis(server, arguments[1]);
        server.registerBrokerPlugin(broker);
        Runtime.getRuntime().addShutdownHook(new Thread(broker::stop));
        server.start();
        Thread.currentThread().join();
    }
}
