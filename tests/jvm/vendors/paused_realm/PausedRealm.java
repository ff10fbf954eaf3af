import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Hashtable;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import javax.jms.JMSException;
import javax.jms.Session;
import javax.naming.Context;
import javax.naming.spi.InitialContextFactory;
import org.apache.activemq.ActiveMQConnectionFactory;

/** Imitates Universal Messaging's publishing pause on an ActiveMQ in this process: the next `refusals` commits with sends fail. */
public class PausedRealm implements InitialContextFactory {
    public static final AtomicInteger refusals = new AtomicInteger();

    static class nPublishPausedException extends Exception {}

    private static Object wrap(Class<?> type, Object target, AtomicBoolean hasSent) {
        return Proxy.newProxyInstance(PausedRealm.class.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
            String name = method.getName();
            if (name.equals("send") || name.equals("rollback")) hasSent.set(name.equals("send"));
            if (name.equals("commit") && hasSent.getAndSet(false) && refusals.getAndDecrement() > 0) {
                ((Session) target).rollback();
                throw new JMSException("paused").initCause(new nPublishPausedException());
            }
            try {
                Object result = method.invoke(target, arguments);
                if (!name.matches("create(Connection|Session|Producer)")) return result;
                return wrap(method.getReturnType(), result, result instanceof Session ? new AtomicBoolean() : hasSent);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        });
    }

    public Context getInitialContext(Hashtable<?, ?> environment) {
        ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory("vm://realm?broker.persistent=false&broker.useJmx=false");
        factory.getPrefetchPolicy().setQueuePrefetch(0);
        factory.getRedeliveryPolicy().setMaximumRedeliveries(-1);
        factory.getRedeliveryPolicy().setInitialRedeliveryDelay(0);
        factory.getRedeliveryPolicy().setRedeliveryDelay(0);
        return (Context) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Context.class}, (proxy, method, arguments) ->
            method.getName().equals("lookup") ? wrap(javax.jms.ConnectionFactory.class, factory, null) : null);
    }
}
