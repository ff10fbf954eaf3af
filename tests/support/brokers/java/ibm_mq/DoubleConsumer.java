import com.ibm.mq.jms.MQDestination;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.*;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.locks.LockSupport;
import javax.jms.*;
import javax.jms.Queue;

/**
 * A consumer or browser of IbmMqDouble. Its session's lock guards each get.
 *
 * <p>A listener has a thread of its own. Outside a transaction, its persistent message is acknowledged when the call returns, and
 * is backed out if the call throws or the connection breaks first. A close discards the read-ahead buffer, unless a listener
 * gets it under DELIVER_ALL.
 */
public class DoubleConsumer {
    private static final long POLL_NANOSECONDS = 5_000_000;

    final MQDestination source;
    final NavigableSet<IbmMqDouble.Stored> messages;
    private final DoubleSession session;
    private final String name;
    private final MessageSelector selector;
    private final ReadAheadBuffer buffer;
    private final boolean deliversAll;
    private volatile boolean isClosing;
    private volatile Thread dispatcher;

    DoubleConsumer(DoubleSession session, MQDestination source, String selector) throws JMSException {
        this.session = session;
        this.source = source;
        this.selector = selector == null ? null : new MessageSelector(selector);
        name = DoubleSession.name(source);
        messages = source instanceof Queue ? IbmMqDouble.queue(name) : new ConcurrentSkipListSet<>();
        buffer = new ReadAheadBuffer(!session.isTransacted && ReadAheadBuffer.isAllowed(name, source.getReadAheadAllowed()));
        deliversAll = source.getReadAheadClosePolicy() == WMQConstants.WMQ_READ_AHEAD_DELIVERALL;
    }

    public Message receive(long milliseconds) throws JMSException, InterruptedException {
        boolean isLate = IbmMqDouble.gets.incrementAndGet() % 2 == 0 && milliseconds <= IbmMqDouble.transitTime.get();
        if (isLate && milliseconds > 0 && messages.size() > 1) {
            IbmMqDouble.Stored first = messages.pollFirst(), second = messages.pollFirst();
            messages.addAll(List.of(second.inPlaceOf(first), first.inPlaceOf(second)));
            return null;
        }
        long end = System.nanoTime() + milliseconds * 1_000_000;
        Message message;
        while ((message = take()) == null && !isClosing && System.nanoTime() < end) Thread.sleep(5);
        return message;
    }

    public Message receiveNoWait() throws JMSException, InterruptedException { return receive(0); }

    public void setMessageListener(MessageListener listener) throws JMSException {
        session.check();
        if (dispatcher != null || listener == null) throw new UnsupportedOperationException("the double cannot change a listener");
        dispatcher = new Thread(() -> dispatch(listener), "double-listener");
        dispatcher.setDaemon(true);
        dispatcher.start();
    }

    public Enumeration<Message> getEnumeration() throws JMSException {
        List<Message> shown = new ArrayList<>();
        for (IbmMqDouble.Stored stored : messages) if (selects(stored)) shown.add(MqCodec.read(stored, source));
        return Collections.enumeration(shown);
    }

    /** Waits for the listener's last call, unless the listener itself closes or the connection is broken. */
    public void close() {
        isClosing = true;
        boolean isBroken = session.connection.isBroken;
        if (dispatcher == null || !deliversAll || isBroken) discardBuffer();
        if (dispatcher != null && dispatcher != Thread.currentThread() && !isBroken) {
            try {
                dispatcher.join();
            } catch (InterruptedException interruption) {
                Thread.currentThread().interrupt();
            }
        }
        session.forget(this);
    }

    private void discardBuffer() {
        synchronized (session) {
            buffer.discard();
        }
    }

    /** Calls the listener until the close. A lasting error goes to the ExceptionListener once, and delivery resumes after it. */
    private void dispatch(MessageListener listener) {
        boolean isFailing = false;
        while (!session.connection.isBroken) {
            boolean wasClosing = isClosing;
            try {
                Message message = take();
                isFailing = false;
                if (message != null) call(listener, message);
                else if (wasClosing) break;
                else LockSupport.parkNanos(POLL_NANOSECONDS);
            } catch (JMSException error) {
                if (isClosing || session.connection.isBroken) break;
                if (!isFailing) session.connection.report(error);
                isFailing = true;
                LockSupport.parkNanos(POLL_NANOSECONDS);
            }
        }
        discardBuffer();
    }

    private void call(MessageListener listener, Message message) throws JMSException {
        boolean awaitsAcknowledgement = !session.isTransacted && message.getJMSDeliveryMode() == DeliveryMode.PERSISTENT;
        try {
            listener.onMessage(message);
        } catch (RuntimeException error) {
            if (awaitsAcknowledgement) session.rollback();
            return;
        }
        if (awaitsAcknowledgement) session.commit();
    }

    /** Returns the next message of the buffer or else of the queue, or null. */
    private Message take() throws JMSException {
        synchronized (session) {
            session.check();
            IbmMqDouble.Stored stored = buffer.poll();
            if (stored == null && !isClosing) stored = get();
            if (stored == null) return null;
            try {
                Faults.check(new Faults.Call("receive", name, stored.data()));
                Message message = MqCodec.read(stored, source);
                IbmMqDouble.received.add(new java.lang.ref.WeakReference<>(message));
                return message;
            } catch (JMSException error) {
                if (dispatcher != null && !session.isTransacted) session.rollback();
                throw error;
            }
        }
    }

    /** Removes the first selected message from the queue. If it is not persistent, those behind it fill the buffer. */
    private IbmMqDouble.Stored get() throws JMSException {
        if (IbmMqDouble.getDisabled.contains(name)) throw IbmMqDouble.failure(2016, "cannot get from " + name);
        for (IbmMqDouble.Stored stored : messages) {
            if (!selects(stored)) continue;
            DoubleSession.checkLength(stored);
            Runnable move = Backout.isPoison(name, stored) ? Backout.planMove(name, stored) : null;
            if (!messages.remove(stored)) continue;
            boolean awaitsListener = dispatcher != null && stored.isPersistent() && move == null;
            if (session.isTransacted || awaitsListener) session.enlistGet(name, stored, messages);
            if (move != null) {
                session.enlist(move);
                continue;
            }
            if (!stored.isPersistent()) readAhead();
            return stored;
        }
        return null;
    }

    /** Fills the buffer, but not past a message that needs a get of its own. */
    private void readAhead() {
        for (IbmMqDouble.Stored stored : messages) {
            if (!buffer.hasRoomFor(stored)) return;
            try {
                if (!selects(stored)) continue;
                DoubleSession.checkLength(stored);
            } catch (JMSException forItsOwnGet) {
                return;
            }
            if (stored.isPersistent() || Backout.isPoison(name, stored)) return;
            if (messages.remove(stored)) buffer.add(stored);
        }
    }

    private boolean selects(IbmMqDouble.Stored stored) throws JMSException {
        return selector == null || selector.matches(MqCodec.read(stored, source));
    }
}
