package jmsclient;

import java.lang.reflect.Proxy;
import java.util.ArrayDeque;

/** A MessageListener from which MessageReader receives. It blocks the client's thread while no more messages are wanted. */
public final class Inbox {
    /** How long the listener blocks for a close that is not seen to wait, as when it reads from a socket. */
    private static final long MAX_CLOSE_START_NANOSECONDS = 250_000_000;

    private final ArrayDeque<Object> messages = new ArrayDeque<>();
    private int wanted;
    private boolean isClosed;
    private Thread closingThread;
    private long closeStartedAt;

    /** Returns an instance of the provider's MessageListener interface. */
    public Object listener(Class<?> api) {
        return Proxy.newProxyInstance(api.getClassLoader(), new Class<?>[] {api}, (proxy, method, arguments) -> {
            if (method.getName().equals("equals")) return proxy == arguments[0];
            if (!method.getName().equals("onMessage")) return method.invoke(this, arguments);
            add(arguments[0]);
            return null;
        });
    }

    /** Stops blocking, so that the client can deliver its buffer and close. */
    public synchronized void close() {
        isClosed = true;
        notifyAll();
    }

    /**
     * Returns an object that closes the consumer and this inbox. The listener blocks until the consumer's close waits for it,
     * because the client would otherwise fetch further messages from the queue.
     */
    public AutoCloseable closerOf(AutoCloseable consumer) {
        return () -> {
            beginClose();
            try {
                consumer.close();
            } finally {
                close();
            }
        };
    }

    public synchronized boolean isEmpty() {
        return messages.isEmpty();
    }

    /** Returns the next of `count` wanted messages, or null after the timeout. */
    synchronized Object receive(long milliseconds, int count) throws InterruptedException {
        if (messages.isEmpty() && !isClosed && milliseconds > 0) wait(milliseconds);
        Object message = messages.poll();
        wanted = message == null ? count : count - 1;
        notifyAll();
        return message;
    }

    private synchronized void add(Object message) throws InterruptedException {
        messages.add(message);
        notifyAll();
        while (!isClosed && !messages.isEmpty() && messages.size() >= wanted) {
            if (closingThread == null) wait();
            else if (isCloseUnderWay()) close();
            else wait(1);
        }
    }

    private synchronized void beginClose() {
        closingThread = Thread.currentThread();
        closeStartedAt = System.nanoTime();
        notifyAll();
    }

    private boolean isCloseUnderWay() {
        return closingThread.getState() != Thread.State.RUNNABLE || System.nanoTime() - closeStartedAt > MAX_CLOSE_START_NANOSECONDS;
    }
}
