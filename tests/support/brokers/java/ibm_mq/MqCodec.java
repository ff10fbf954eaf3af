import com.ibm.mq.jmqi.*;
import com.ibm.mq.jmqi.handles.Hconn;
import com.ibm.mq.jmqi.system.*;
import com.ibm.mq.jms.*;
import com.ibm.msg.client.jms.internal.*;
import com.ibm.msg.client.provider.ProviderMessage;
import com.ibm.msg.client.wmq.common.WMQThreadLocalStorage;
import com.ibm.msg.client.wmq.common.internal.*;
import com.ibm.msg.client.wmq.common.internal.messages.*;
import java.io.ByteArrayOutputStream;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.time.*;
import java.time.format.DateTimeFormatter;
import java.util.*;
import java.util.concurrent.atomic.AtomicLong;
import javax.jms.JMSException;
import javax.jms.Message;

/** Runs IBM's own conversion between a JMS message and an MQMD with data, without a connection. */
final class MqCodec {
    private static final String PROVIDER = "com.ibm.msg.client.wmq";
    static final JmqiSystemEnvironment ENVIRONMENT;
    private static final WMQConsumerOwner OWNER;
    private static final Method UNWRAP, WRAP;
    private static final AtomicLong ids = new AtomicLong();
    private static final Map<MQDestination, WMQDestination> views = new IdentityHashMap<>();

    static {
        try {
            ENVIRONMENT = (JmqiSystemEnvironment) JmqiFactory.getInstance(new JmqiDefaultThreadPoolFactory(), new JmqiDefaultPropertyHandler());
            UNWRAP = JmsMessageImpl.class.getDeclaredMethod("getProviderMessage");
            WRAP = JmsMessageImpl.class.getDeclaredMethod("inboundJmsInstance", ProviderMessage.class, JmsSessionImpl.class, String.class);
        } catch (JmqiException | NoSuchMethodException error) {
            throw new ExceptionInInitializerError(error);
        }
        UNWRAP.setAccessible(true);
        WRAP.setAccessible(true);
        int id = ENVIRONMENT.registerComponent(Partial.constant(JmqiComponent.class, Map.of(
            "newTlsObject", none -> new WMQThreadLocalStorage(), "getJmqiComponentName", none -> "double")));
        JmqiMQ api = Partial.constant(JmqiMQ.class, Map.of("getTlsComponentId", none -> id));
        Hconn handle = Partial.constant(Hconn.class, Map.of("getCcsid", none -> 1208, "getName", none -> "QM1"));
        WMQCommonConnection connection = Partial.constant(WMQCommonConnection.class, Map.of(
            "getBooleanProperty", name -> name[0].equals("XMSC_WMQ_TARGET_CLIENT_MATCHING")));
        OWNER = Partial.constant(WMQConsumerOwner.class, Map.of(
            "getJmqiEnvironment", none -> ENVIRONMENT, "getThreadLocalStorage", none -> ENVIRONMENT.getComponentTls(id),
            "getJmqiMQ", none -> api, "getHconn", none -> handle, "getConnection", none -> connection));
    }

    /** Sets the fields that a queue manager sets. */
    static void stamp(MQMD md) {
        if (Arrays.equals(md.getMsgId(), new byte[24])) {
            md.setMsgId(ByteBuffer.allocate(24).put("AMQ QM1         ".getBytes()).putLong(ids.incrementAndGet()).array());
        }
        ZonedDateTime now = ZonedDateTime.now(ZoneOffset.UTC);
        md.setPutDate(now.format(DateTimeFormatter.ofPattern("yyyyMMdd")));
        md.setPutTime(now.format(DateTimeFormatter.ofPattern("HHmmssSS")));
    }

    /** Returns a writable JMS message. */
    static Message create(WMQMessage inner) throws JMSException {
        Message message = (Message) invoke(WRAP, null, inner, null, PROVIDER);
        message.clearBody();
        message.clearProperties();
        return message;
    }

    /** Converts a message whose header fields are set, and gives it its id. */
    static IbmMqDouble.Stored write(Message message, MQDestination destination) throws JMSException {
        WMQMessage inner = (WMQMessage) invoke(UNWRAP, message);
        inner.setJMSDestinationAsString(destination.toString());
        if (message.getJMSReplyTo() != null) inner.setJMSReplyToAsString(message.getJMSReplyTo().toString());
        WMQSendMarshal marshal = WMQMarshal.newSendMarshal();
        marshal.importProviderMessage(OWNER, inner, provided(destination));
        MQMD md = marshal.exportMQMD();
        ByteArrayOutputStream data = new ByteArrayOutputStream();
        for (ByteBuffer part : marshal.exportMessageBuffers()) data.write(part.array(), 0, part.limit());
        stamp(md);
        message.setJMSMessageID("ID:" + HexFormat.of().formatHex(md.getMsgId()));
        return new IbmMqDouble.Stored(md, data.toByteArray());
    }

    static Message read(IbmMqDouble.Stored stored, MQDestination source) throws JMSException {
        WMQReceiveMarshal marshal = WMQMarshal.newReceiveMarshal();
        marshal.importMQMDMesageBuffer(OWNER, provided(source), stored.md(), ByteBuffer.wrap(stored.data()), 0, stored.data().length, null);
        WMQMessage inner = marshal.exportProviderMessage(false);
        Message message = (Message) invoke(WRAP, null, inner, null, PROVIDER);
        String replyTo = inner.getJMSReplyToAsString();
        if (replyTo != null) message.setJMSReplyTo(replyTo.startsWith("topic:") ? new MQTopic(replyTo) : new MQQueue(replyTo));
        return message;
    }

    /**
     * Returns the provider's view of a destination, which follows later changes of its properties. The view is created only once,
     * because its constructor rewrites the destination's name, and JMS lets sessions use one destination at the same time.
     */
    static synchronized WMQDestination provided(MQDestination destination) throws JMSException {
        if (!views.containsKey(destination)) {
            views.put(destination, new WMQDestination(destination instanceof MQQueue ? 1 : 2, destination.toString(), destination));
        }
        return views.get(destination);
    }

    private static Object invoke(Method method, Object target, Object... arguments) {
        try {
            return method.invoke(target, arguments);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }
}
