package jmsclient;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.concurrent.TimeUnit;

/**
 * A MessageConsumer that prefetches from an Artemis queue, although the other consumers of its connection do not.
 *
 * <p>JMS has one window per connection, but Artemis's core API has one per consumer. Run `make jar` after a change.
 */
public final class CoreConsumer implements InvocationHandler {
    private static final String ARTEMIS = "org.apache.activemq.artemis.";
    private static final int WINDOW_BYTES = 256 << 10, NO_RATE_LIMIT = -1;
    private static final long CREDIT_MILLISECONDS = 200;

    private final Object session, factory, consumer;
    private final boolean browses;
    private final Class<?> coreException;
    private final Method receive, receiveImmediate, close, acknowledge, getSize, isLarge, toJms, prepare, toJmsException;
    /** The bytes that have arrived since the latest wait for credit began. */
    private long bytes;
    /** The `nanoTime` at which the broker has the credit for all earlier bytes. */
    private long creditedAt = System.nanoTime();

    /**
     * Opens a browser, or a consumer in the transaction of a JMS session.
     *
     * @param api the provider's Message interface
     * @param queue the queue's name as a SimpleString
     * @param filter the selector in the core API's syntax as a SimpleString, or null
     */
    public static Object open(Class<?> api, Object factory, Object session, Object queue, Object filter, boolean browses)
            throws Exception {
        Class<?> type = MessageReader.sibling(api, "MessageConsumer");
        CoreConsumer handler = new CoreConsumer(factory, session, queue, filter, browses);
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, handler);
    }

    private CoreConsumer(Object factory, Object jmsSession, Object queue, Object filter, boolean browses) throws Exception {
        this.factory = factory;
        this.browses = browses;
        Method getSession = jmsSession.getClass().getMethod("getCoreSession");
        Class<?> sessionType = getSession.getReturnType(), text = queue.getClass();
        ClassLoader loader = sessionType.getClassLoader();
        Class<?> message = loader.loadClass(ARTEMIS + "api.core.client.ClientMessage");
        Class<?> jmsMessage = loader.loadClass(ARTEMIS + "jms.client.ActiveMQMessage");
        Class<?> options = loader.loadClass(ARTEMIS + "jms.client.ConnectionFactoryOptions");
        Method create = sessionType.getMethod("createConsumer", text, text, int.class, int.class, boolean.class);
        receive = create.getReturnType().getMethod("receive", long.class);
        receiveImmediate = create.getReturnType().getMethod("receiveImmediate");
        close = create.getReturnType().getMethod("close");
        acknowledge = message.getMethod("acknowledge");
        getSize = message.getMethod("getEncodeSize");
        isLarge = message.getMethod("isLargeMessage");
        toJms = jmsMessage.getMethod("createMessage", message, sessionType, options);
        prepare = jmsMessage.getMethod("doBeforeReceive");
        coreException = loader.loadClass(ARTEMIS + "api.core.ActiveMQException");
        toJmsException = loader.loadClass(ARTEMIS + "jms.client.JMSExceptionHelper").getMethod("convertFromActiveMQException", coreException);
        session = getSession.invoke(jmsSession);
        consumer = MessageReader.invoke(create, session, queue, filter, WINDOW_BYTES, NO_RATE_LIMIT, browses);
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws Exception {
        if (method.getDeclaringClass() == Object.class) return method.invoke(this, arguments);
        try {
            switch (method.getName()) {
                case "receive": return convert(MessageReader.invoke(receive, consumer, arguments[0]));
                case "receiveNoWait": return convert(nextAvailable());
                case "close": return MessageReader.invoke(close, consumer);
                default: throw new UnsupportedOperationException(method.getName());
            }
        } catch (Exception failure) {
            throw coreException.isInstance(failure) ? (Exception) toJmsException.invoke(null, failure) : failure;
        }
    }

    /**
     * The client returns credit on another thread. A broker that has used up the window reports an end until that credit arrives.
     *
     * <p>A new message does not prolong that wait, because a queue with steady traffic would then have no end.
     */
    private Object nextAvailable() throws Exception {
        Object message = MessageReader.invoke(receiveImmediate, consumer);
        if (message != null) return message;
        if (bytes >= WINDOW_BYTES / 2) {
            bytes = 0;
            creditedAt = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(CREDIT_MILLISECONDS);
        }
        long milliseconds = TimeUnit.NANOSECONDS.toMillis(creditedAt - System.nanoTime());
        return milliseconds > 0 ? MessageReader.invoke(receive, consumer, milliseconds) : null;
    }

    private Object convert(Object message) throws Exception {
        if (message == null) return null;
        bytes += (Boolean) isLarge.invoke(message) ? WINDOW_BYTES : (Integer) MessageReader.invoke(getSize, message);
        Object converted = MessageReader.invoke(toJms, null, message, session, factory);
        MessageReader.invoke(prepare, converted);
        if (!browses) MessageReader.invoke(acknowledge, message);  // takes effect at the commit
        return converted;
    }
}
