import java.lang.reflect.*;
import java.util.Hashtable;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import javax.jms.*;
import javax.naming.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQObjectMessage;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ActiveMQMapMessage;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTopic;
import org.apache.activemq.util.MarshallingSupport;

/** Imitates WebLogic's documented thread-bound security and JMS extensions on an in-process ActiveMQ broker. */
public class WebLogicStandIn implements javax.naming.spi.InitialContextFactory {
    public interface Extensions {
        void setReconnectPolicy(String policy);
        String getUnitOfOrder();
        void setUnitOfOrder(String name);
        void setTimeToDeliver(long milliseconds);
    }

    /** WebLogic is reported to have one class for all destinations. The name getter of the wrong kind returns null. */
    public static class AnyDestination extends ActiveMQQueue implements TemporaryQueue, TemporaryTopic {
        final ActiveMQDestination real;

        AnyDestination(ActiveMQDestination real) {
            super(real.getPhysicalName());
            this.real = real;
        }

        public boolean isQueue() { return real.isQueue(); }
        public String getQueueName() { return isQueue() ? getPhysicalName() : null; }
        public String getTopicName() { return isQueue() ? null : getPhysicalName(); }
        public void delete() throws JMSException { ((org.apache.activemq.command.ActiveMQTempDestination) real).delete(); }
    }

    /** JNDI names that are missing. Every other name below jms/ is a queue, or a topic if it ends in "Topic". */
    public static final Set<String> unbound = ConcurrentHashMap.newKeySet();
    /** The addresses of queues that refuse consumers for good. */
    public static final Set<String> deleted = ConcurrentHashMap.newKeySet();
    /** The exception that a send throws, by the message's text. */
    public static final Map<String, JMSException> sendErrors = new ConcurrentHashMap<>();
    /** Texts whose next receive takes the message into its transaction, and then throws. */
    public static final Set<String> failingReceives = ConcurrentHashMap.newKeySet();
    public static final AtomicInteger consumers = new AtomicInteger();
    public static volatile boolean lacksReconnectPolicy;
    /** The listener of the newest connection. */
    private static volatile ExceptionListener listener;
    public static volatile String reconnectPolicy;
    public static volatile int anonymousCalls;
    /** Consumers of the queues whose names contain this text cannot be opened. */
    public static volatile String unreachable = "none";
    private static final AtomicInteger balanced = new AtomicInteger();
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
            if (name.startsWith("jms/") && !unbound.contains(name)) {
                String own = "Module!" + name.substring(4);
                return new AnyDestination(name.endsWith("Topic") ? new ActiveMQTopic(own) : new ActiveMQQueue(own));
            }
            if (!name.equals("weblogic.jms.ConnectionFactory")) throw new NameNotFoundException(name);
            String url = "vm://test?broker.persistent=false&broker.useJmx=false&jms.prefetchPolicy.queuePrefetch=0";
            return proxy(ConnectionFactory.class, new Guard(new ActiveMQConnectionFactory(url)));
        });
    }

    public static void breakNewestConnection() {
        listener.onException(new JMSException("the server has gone"));
    }

    private static String text(Object message) throws JMSException {
        return message instanceof TextMessage text ? "" + text.getText() : "";
    }

    /**
     * Puts a text constant last, and brackets a simple comparison after NOT. Unlike JMS, Classic would take a
     * missing property on the right as unequal, and negate only the first operand.
     */
    private static String reworded(String selector) {
        String constantsLast = selector.replaceAll("('\\w*') (=|<>) (\\w+)", "$3 $2 $1");
        String twoProperties = "\\b([a-z]\\w*) (?:=|<>) (?!true|false)([a-z]\\w*)";
        String guarded = constantsLast.replaceAll(twoProperties, "($0 AND $1 IS NOT NULL AND $2 IS NOT NULL)");
        return guarded.replaceAll("NOT (\\w+ (= \\S+|BETWEEN \\S+ AND \\S+|IS NULL))", "NOT ($1)");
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
            if (arguments != null && arguments[0] instanceof AnyDestination any) arguments[0] = any.real;
            switch (method.getName()) {
                case "setReconnectPolicy":
                    if (lacksReconnectPolicy) throw new UnsupportedOperationException();
                    reconnectPolicy = (String) arguments[0];
                    return null;
                case "setExceptionListener":
                    if (arguments[0] != null) listener = (ExceptionListener) arguments[0];
                    break;
                case "getUnitOfOrder": return unit;
                case "setUnitOfOrder": unit = arguments[0]; return null;
                case "setTimeToDeliver": delay = arguments[0]; return null;
                case "createQueue":
                    if (!arguments[0].toString().contains("!")) throw new InvalidDestinationException("expected Server/Module!Queue");
                    break;
                case "createConsumer":
                    consumers.incrementAndGet();
                    if (arguments.length > 1 && arguments[1] instanceof String selector) arguments[1] = reworded(selector);
                    if (deleted.contains(arguments[0].toString())) throw new InvalidDestinationException("the queue was deleted");
                    if (arguments[0].toString().contains(unreachable)) throw new JMSException("the server is unreachable");
                    if (arguments[0].toString().endsWith("!Balanced")) {  // a distributed queue binds each consumer to one member
                        arguments[0] = new ActiveMQQueue("Module!" + balanced.getAndIncrement() % 3 + "@Balanced");
                    }
                    break;
                case "send":
                    // Unlike a network, vm:// would deliver the unused end of the sender's buffer too.
                    if (arguments[0] instanceof ActiveMQObjectMessage object) object.getContent().compact();
                    JMSException refusal = sendErrors.get(text(arguments[0]));
                    if (refusal != null) throw refusal;
                    ((Message) arguments[0]).setStringProperty("sentWith", unit + " " + delay);
            }
            try {
                Object result = method.invoke(target, arguments);
                if (result instanceof ActiveMQDestination destination) return new AnyDestination(destination);
                if (method.getName().startsWith("receive") && failingReceives.remove(text(result))) throw new JMSException("cannot read");
                // A network delivers an object's bytes without the padding of the sender's buffer.
                if (result instanceof org.apache.activemq.command.ActiveMQObjectMessage object && object.getContent() != null) {
                    object.getContent().compact();
                }
                // Classic's client misreads emoji and NUL in a map, unless it is made to decode the texts at once.
                if (result instanceof ActiveMQMapMessage map && map.getContent() != null) {
                    var content = new java.io.DataInputStream(new org.apache.activemq.util.ByteArrayInputStream(map.getContent()));
                    map.getContentMap().putAll(MarshallingSupport.unmarshalPrimitiveMap(content, true));
                }
                Class<?> type = method.getReturnType();
                boolean guarded = type.getSimpleName().matches("Connection|Session|MessageProducer|MessageConsumer");
                return guarded ? proxy(type, new Guard(result)) : result;
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        }
    }
}
