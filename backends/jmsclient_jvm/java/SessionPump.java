package jmsclient;

import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * Commits and receives on many sessions at once, on Java threads. Python submits many tasks, and collects many results, per call.
 *
 * <p>This class decides nothing, and Python gives a session one task at a time; see pump.py. Run `make jar` after a change.
 */
public final class SessionPump {
    /** The flags of a task. */
    private static final int COMMIT_FIRST = 1, COMMIT_IF_EMPTY = 2;
    /** The flags of a result. */
    private static final int COMMIT_FAILED = 1, RECEIVE_FAILED = 2, TIMED_OUT = 4;
    private static final long IDLE_SECONDS = 10, LINGER_MILLISECONDS = 2;

    private final Method commit, acknowledge;
    private final long pollMilliseconds;
    private final boolean canWait;
    private final ExecutorService threads =
        new ThreadPoolExecutor(0, Integer.MAX_VALUE, IDLE_SECONDS, TimeUnit.SECONDS, new SynchronousQueue<>(), this::newThread);
    private volatile Callable<Object> enterThread;
    private List<ByteBuffer> results = new ArrayList<>();  // guarded by `this`, like the two fields below
    private boolean isWoken;
    private int running;

    /** A consumer, and the session that it belongs to. */
    public static final class Source {
        /** The exception of the last task that failed. */
        public volatile Throwable failure;
        private final Object transactedSession, consumer;
        private final MessageReader reader;

        /** `transactedSession` is null in CLIENT mode. */
        public Source(Object transactedSession, Object consumer, MessageReader reader) {
            this.transactedSession = transactedSession;
            this.consumer = consumer;
            this.reader = reader;
        }
    }

    /**
     * Takes the provider's Message interface, the duration of a poll, and whether `receive` may be called with a timeout.
     * Each new thread calls `enterThread`, which returns null or an object to close when the thread ends.
     */
    public SessionPump(Class<?> api, long pollMilliseconds, boolean canWait, Callable<Object> enterThread)
            throws ReflectiveOperationException {
        commit = MessageReader.sibling(api, "Session").getMethod("commit");
        acknowledge = api.getMethod("acknowledge");
        this.pollMilliseconds = pollMilliseconds;
        this.canWait = canWait;
        this.enterThread = enterThread;
    }

    /** Starts a task for each source. `tasks` has three numbers per task: its id, its flags and the most messages to receive. */
    public void submit(Source[] sources, int[] tasks) {
        synchronized (this) {
            running += sources.length;
        }
        for (int index = 0; index < sources.length; index++) {
            Source source = sources[index];
            int id = tasks[3 * index], flags = tasks[3 * index + 1], limit = tasks[3 * index + 2];
            threads.execute(() -> run(source, id, flags, limit));
        }
    }

    /** Waits for a result or a wakeup. Returns all results, each as its task's id, its flags, a length and the encoded messages. */
    public byte[] collect(long milliseconds, boolean lingers) throws InterruptedException {
        List<ByteBuffer> ready;
        synchronized (this) {
            if (results.isEmpty() && !isWoken) wait(milliseconds);
            if (lingers && running > 0 && !results.isEmpty() && !isWoken) wait(LINGER_MILLISECONDS);
            ready = results;
            results = new ArrayList<>();
            isWoken = false;
        }
        int length = 0;
        for (ByteBuffer part : ready) length += part.remaining();
        ByteBuffer all = ByteBuffer.allocate(length);
        ready.forEach(all::put);
        return all.array();
    }

    /** Makes the current or the next `collect` return at once. */
    public synchronized void wake() {
        isWoken = true;
        notify();
    }

    /** Lets the threads end after their tasks. */
    public void close() {
        enterThread = () -> null;  // neither garbage collector can free a cycle through Java and Python
        threads.shutdown();
        wake();
    }

    private void run(Source source, int id, int flags, int limit) {
        int result = 0, failed = COMMIT_FAILED;
        byte[] messages = null;
        try {
            if ((flags & COMMIT_FIRST) != 0) commit(source);
            failed = RECEIVE_FAILED;
            if (limit > 0) {
                long timeoutAt = System.nanoTime() + (pollMilliseconds - 1) * 1_000_000;
                messages = source.reader.receiveGroup(source.consumer, canWait ? pollMilliseconds : 0, limit);
                if (messages == null || limit > 1 || System.nanoTime() - timeoutAt >= 0) result = TIMED_OUT;
                if (source.reader.failure != null) throw source.reader.failure;
                if (messages == null && (flags & COMMIT_IF_EMPTY) != 0) commit(source);
                if (messages == null && !canWait) Thread.sleep(pollMilliseconds);
            }
        } catch (Throwable thrown) {
            source.failure = thrown;
            result |= failed;
        }
        publish(id, result, messages == null ? new byte[0] : messages);
    }

    private void commit(Source source) throws Exception {
        if (source.transactedSession != null) MessageReader.invoke(commit, source.transactedSession);
        else MessageReader.invoke(acknowledge, source.reader.message);
    }

    private synchronized void publish(int id, int flags, byte[] messages) {
        if (--running == 0 || results.isEmpty()) notify();
        results.add(ByteBuffer.allocate(12).putInt(id).putInt(flags).putInt(messages.length).flip());
        results.add(ByteBuffer.wrap(messages));
    }

    private Thread newThread(Runnable work) {
        Thread thread = new Thread(() -> {
            try {
                Object resource = enterThread.call();
                work.run();
                if (resource != null) resource.getClass().getMethod("close").invoke(resource);
            } catch (Exception closeFailed) {
                return;  // `enterThread` reports its own errors, and the thread is ending anyway
            }
        }, "jmsclient-session");
        thread.setDaemon(true);
        return thread;
    }
}
