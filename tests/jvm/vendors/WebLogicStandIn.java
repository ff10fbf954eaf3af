import java.lang.reflect.*;
import java.util.Hashtable;
import javax.jms.*;
import javax.naming.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;

/** Imitates WebLogic's documented thread-bound security and JMS extensions on an in-process ActiveMQ broker. */
public class WebLogicStandIn implements javax.naming.spi.InitialContextFactory {
    public interface Extensions {
        void setReconnectPolicy(String policy);
        String getUnitOfOrder();
        void setUnitOfOrder(String name);
        void setTimeToDeliver(long milliseconds);
    }

    public static volatile String reconnectPolicy;
    public static volatile int anonymousCalls;
    /** Consumers of the queues whose names contain this text cannot be opened. */
    public static volatile String unreachable = "none";
    private static final java.util.concurrent.atomic.AtomicInteger balanced = new java.util.concurrent.atomic.AtomicInteger();
    private static final ThreadLocal<Integer> contexts = ThreadLocal.withInitial(() -> 0);

    public Context getInitialContext(Hashtable<?, ?> environment) throws NamingException {
        if (!"s3cret".equals(environment.get(Context.SECURITY_CREDENTIALS))) throw new AuthenticationException("" + environment);
        contexts.set(contexts.get() + 1);
        return (Context) proxy(Context.class, (self, method, arguments) -> {
            if (method.getName().equals("close")) {
                contexts.set(contexts.get() - 1);
                return null;
            }
            String name = (String) arguments[0];
            if (name.startsWith("jms/")) return new ActiveMQQueue("Module!" + name.substring(4));
            if (!name.equals("weblogic.jms.ConnectionFactory")) throw new NameNotFoundException(name);
            String url = "vm://test?broker.persistent=false&broker.useJmx=false&jms.prefetchPolicy.queuePrefetch=0";
            return proxy(ConnectionFactory.class, new Guard(new ActiveMQConnectionFactory(url)));
        });
    }

    private static Object proxy(Class<?> type, InvocationHandler handler) {
        return Proxy.newProxyInstance(Extensions.class.getClassLoader(), new Class<?>[] {type, Extensions.class}, handler);
    }

    private static class Guard implements InvocationHandler {
        private final Object target;
        private Object unit = "default", delay = -1L;

        Guard(Object target) {
            this.target = target;
        }

        public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
            if (contexts.get() <= 0) anonymousCalls++;
            switch (method.getName()) {
                case "setReconnectPolicy": reconnectPolicy = (String) arguments[0]; return null;
                case "getUnitOfOrder": return unit;
                case "setUnitOfOrder": unit = arguments[0]; return null;
                case "setTimeToDeliver": delay = arguments[0]; return null;
                case "createQueue":
                    if (!arguments[0].toString().contains("!")) throw new InvalidDestinationException("expected Server/Module!Queue");
                    break;
                case "createConsumer":
                    if (arguments[0].toString().contains(unreachable)) throw new JMSException("the server is unreachable");
                    if (arguments[0].toString().endsWith("!Balanced")) {  // a distributed queue binds each consumer to one member
                        arguments[0] = new ActiveMQQueue("Module!" + balanced.getAndIncrement() % 3 + "@Balanced");
                    }
                    break;
                case "send": ((Message) arguments[0]).setStringProperty("sentWith", unit + " " + delay);
            }
            try {
                Object result = method.invoke(target, arguments);
                Class<?> type = method.getReturnType();
                boolean guarded = type.getSimpleName().matches("Connection|Session|MessageProducer|MessageConsumer");
                return guarded ? proxy(type, new Guard(result)) : result;
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        }
    }
}
