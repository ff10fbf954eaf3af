import com.ibm.mq.jms.*;
import com.ibm.msg.client.wmq.common.internal.messages.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import javax.jms.*;
import javax.jms.Queue;

/** A transacted or AUTO_ACKNOWLEDGE session of IbmMqDouble. A subscription is not durable, and matches its topic string exactly. */
public class DoubleSession {
    private static final AtomicLong temporaries = new AtomicLong();
    private static final Set<DoubleConsumer> subscribers = ConcurrentHashMap.newKeySet();
    private static final Set<DoubleConsumer> consumers = ConcurrentHashMap.newKeySet();
    private static final Map<String, DoubleConsumer> soleConsumers = new ConcurrentHashMap<>();

    final IbmMqDouble.DoubleConnection connection;
    final boolean isTransacted;
    private final Set<Object> handles = ConcurrentHashMap.newKeySet();
    private final Deque<Runnable> onCommit = new ArrayDeque<>(), onRollback = new ArrayDeque<>();  // guarded by this
    private final List<Faults.Call> beforeCommit = new ArrayList<>(), afterCommit = new ArrayList<>();  // guarded by this
    private volatile boolean isClosed;

    DoubleSession(IbmMqDouble.DoubleConnection connection, int mode) throws JMSException {
        this.connection = connection;
        isTransacted = mode == Session.SESSION_TRANSACTED;
        check();
        if (mode == Session.CLIENT_ACKNOWLEDGE) throw new UnsupportedOperationException("the double lacks CLIENT_ACKNOWLEDGE");
        int limit = IbmMqDouble.maxSessions.get(), before = IbmMqDouble.openSessions.getAndUpdate(open -> open < limit ? open + 1 : open);
        if (before >= limit) throw IbmMqDouble.failure(2537, "the channel has reached its limit");
        IbmMqDouble.peakSessions.accumulateAndGet(before + 1, Math::max);
        connection.sessions.add(this);
    }

    public Queue createQueue(String name) throws JMSException { return new MQQueue(name); }
    public TemporaryQueue createTemporaryQueue() throws JMSException { return new Temporary(); }
    public Message createMessage() throws JMSException { return MqCodec.create(new WMQNullMessage()); }
    public BytesMessage createBytesMessage() throws JMSException { return (BytesMessage) MqCodec.create(new WMQBytesMessage()); }
    public MapMessage createMapMessage() throws JMSException { return (MapMessage) MqCodec.create(new WMQMapMessage()); }
    public StreamMessage createStreamMessage() throws JMSException { return (StreamMessage) MqCodec.create(new WMQStreamMessage()); }

    public TextMessage createTextMessage(String text) throws JMSException {
        TextMessage message = (TextMessage) MqCodec.create(new WMQTextMessage());
        message.setText(text);
        return message;
    }

    public ObjectMessage createObjectMessage(java.io.Serializable value) throws JMSException {
        ObjectMessage message = (ObjectMessage) MqCodec.create(new WMQObjectMessage());
        message.setObject(value);
        return message;
    }

    public Topic createTopic(String name) throws JMSException {
        MQTopic topic = new MQTopic(name);
        IbmMqDouble.lastTopic = topic.getBaseTopicName();
        return topic;
    }

    public MessageProducer createProducer(Destination target) throws JMSException {
        MQDestination opened = open(target);
        Faults.check(new Faults.Call("createProducer", name(opened), new byte[0]));
        return Partial.of(MessageProducer.class, withHandle(new Producer(opened)));
    }

    public MessageConsumer createConsumer(Destination source) throws JMSException { return createConsumer(source, null); }
    public MessageConsumer createConsumer(Destination source, String selector) throws JMSException { return createConsumer(source, selector, false); }

    public MessageConsumer createConsumer(Destination source, String selector, boolean noLocal) throws JMSException {
        IbmMqDouble.opens.incrementAndGet();
        DoubleConsumer consumer = withHandle(new DoubleConsumer(this, IbmMqDouble.lastSource = open(source), selector));
        if (IbmMqDouble.noShare.contains(name(source)) && soleConsumers.putIfAbsent(name(source), consumer) != null) {
            handles.remove(consumer);
            throw IbmMqDouble.failure(2042, "cannot open " + name(source));
        }
        (source instanceof Topic ? subscribers : consumers).add(consumer);
        return Partial.of(MessageConsumer.class, consumer);
    }

    public QueueBrowser createBrowser(Queue source) throws JMSException { return createBrowser(source, null); }

    public QueueBrowser createBrowser(Queue source, String selector) throws JMSException {
        return Partial.of(QueueBrowser.class, new DoubleConsumer(this, IbmMqDouble.lastSource = open(source), selector));
    }

    public synchronized void commit() throws JMSException {
        check();
        IbmMqDouble.commits.incrementAndGet();
        if (IbmMqDouble.failingCommits.getAndUpdate(count -> Math.max(0, count - 1)) > 0) {
            finish(onRollback);
            throw IbmMqDouble.failure(2003, "the transaction was backed out");
        }
        try {
            for (Faults.Call call : beforeCommit) Faults.check(call);
        } catch (JMSException error) {
            finish(onRollback);
            throw error;
        }
        List<Faults.Call> committed = List.copyOf(afterCommit);
        finish(onCommit);
        for (Faults.Call call : committed) Faults.check(call);
    }

    public synchronized void rollback() throws JMSException {
        check();
        finish(onRollback);
    }

    /** Closes the consumers first, and without the lock, because their listeners may have calls to finish. */
    public void close() {
        for (Object handle : handles) if (handle instanceof DoubleConsumer consumer) consumer.close();
        synchronized (this) {
            if (isClosed) return;
            isClosed = true;
            finish(onRollback);
            List.copyOf(handles).forEach(this::forget);
            connection.sessions.remove(this);
            IbmMqDouble.openSessions.decrementAndGet();
        }
    }

    /** Closes a handle. */
    void forget(Object handle) {
        subscribers.remove(handle);
        consumers.remove(handle);
        soleConsumers.values().remove(handle);
        handles.remove(handle);
    }

    /** Adds a get to the unit of work. The caller holds the lock. */
    void enlistGet(String queue, IbmMqDouble.Stored stored, Set<IbmMqDouble.Stored> origin) {
        onRollback.addFirst(() -> {
            stored.md().setBackoutCount(stored.md().getBackoutCount() + 1);
            origin.add(stored);
        });
        beforeCommit.add(new Faults.Call("acknowledge", queue, stored.data()));
    }

    /** Makes a change at the commit, or at once if the session is not transacted. The caller holds the lock. */
    void enlist(Runnable change) {
        if (isTransacted) onCommit.add(change);
        else change.run();
    }

    /** Returns a queue's IPPROCS. */
    public static long openInputCount(String queue) throws JMSException {
        long count = 0;
        for (DoubleConsumer consumer : consumers) if (name(consumer.source).equals(queue)) count++;
        return count;
    }

    private <T> T withHandle(T owner) throws JMSException {
        if (handles.size() >= IbmMqDouble.maxHandles.get()) throw IbmMqDouble.failure(2017, "no handle is available");
        handles.add(owner);
        return owner;
    }

    private void finish(Deque<Runnable> actions) {
        actions.forEach(Runnable::run);
        onCommit.clear();
        onRollback.clear();
        beforeCommit.clear();
        afterCommit.clear();
    }

    void check() throws JMSException {
        if (connection.isBroken) throw IbmMqDouble.failure(2009, "the connection is broken");
        if (isClosed) throw new javax.jms.IllegalStateException("the session is closed");
    }

    private MQDestination open(Destination destination) throws JMSException {
        check();
        MqCodec.provided((MQDestination) destination);  // before any session reads the name
        String name = name(destination);
        if (destination instanceof MQQueue queue && "UNKNOWN".equals(queue.getBaseQueueManagerName())) throw IbmMqDouble.failure(2087, name);
        if (IbmMqDouble.missing.contains(name)) throw IbmMqDouble.failure(2085, "cannot open " + name);
        if (IbmMqDouble.forbidden.contains(name)) throw IbmMqDouble.failure(2035, "cannot open " + name);
        return (MQDestination) destination;
    }

    static String name(Destination destination) {
        return destination instanceof MQQueue queue ? queue.getBaseQueueName().strip() : ((MQTopic) destination).getBaseTopicName();
    }

    static void checkLength(IbmMqDouble.Stored stored) throws JMSException {
        if (stored.data().length > IbmMqDouble.maxLength.get()) throw IbmMqDouble.failure(2010, "the message is too long");
    }

    /** That IBM's client sets `persistence=1` is an inference: its samples send persistent requests with a temporary reply queue. */
    private static class Temporary extends MQQueue implements TemporaryQueue {
        Temporary() throws JMSException { super("queue://QM1/AMQ." + temporaries.incrementAndGet() + "?persistence=1"); }
        public void delete() {}
    }

    private class Producer {
        private final MQDestination target;
        private final int alterations = Faults.alterations.get();

        Producer(MQDestination target) { this.target = target; }

        public void send(Message message, int mode, int priority, long timeToLive) throws JMSException {
            String name = name(target);
            if (alterations != Faults.alterations.get()) throw IbmMqDouble.failure(2041, "cannot put to " + name);
            if (IbmMqDouble.missing.contains(name)) throw IbmMqDouble.failure(2052, "cannot put to " + name);
            if (IbmMqDouble.putDisabled.contains(name)) throw IbmMqDouble.failure(2051, "cannot put to " + name);
            long now = System.currentTimeMillis(), lifetime = target.getExpiry() < 0 ? timeToLive : target.getExpiry();
            if (target.getPersistence() == DeliveryMode.NON_PERSISTENT) mode = DeliveryMode.NON_PERSISTENT;
            if (mode == DeliveryMode.PERSISTENT && name.matches("(AMQ|DYNAMIC)\\..*")) throw IbmMqDouble.failure(2048, "cannot put to " + name);
            message.setJMSDeliveryMode(mode);
            message.setJMSPriority(target.getPriority() < 0 ? priority : target.getPriority());
            message.setJMSTimestamp(now);
            message.setJMSExpiration(lifetime == 0 ? 0 : now + lifetime);
            IbmMqDouble.Stored stored = MqCodec.write(message, target);
            checkLength(stored);
            Faults.check(new Faults.Call("send", name, stored.data()));
            Runnable put = () -> {
                if (target instanceof Queue) IbmMqDouble.queue(name).add(stored);
                else for (DoubleConsumer subscriber : subscribers) if (name(subscriber.source).equals(name)) subscriber.messages.add(stored);
            };
            synchronized (DoubleSession.this) {
                check();
                if (isTransacted) {
                    onCommit.add(put);
                    beforeCommit.add(new Faults.Call("commit", name, stored.data()));
                    afterCommit.add(new Faults.Call("committed", name, stored.data()));
                } else put.run();
            }
        }

        public void close() { handles.remove(this); }
    }
}
