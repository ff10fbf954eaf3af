package jmsclient;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.logging.Formatter;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.SimpleFormatter;

/** Passes the records of java.util.logging to Python, until it is closed. Run `make support-jar` after a change. */
public final class LogHandler extends Handler {
    /** The Python side. `thrown` may be null. */
    public interface Sink {
        void log(String logger, int level, String text, Throwable thrown);
    }

    private final Sink sink;
    private final Formatter formatter = new SimpleFormatter();
    private final ReadWriteLock calls = new ReentrantReadWriteLock();  // each call of Python holds the read lock
    private volatile boolean isClosed;

    public LogHandler(Sink sink) {
        this.sink = sink;
    }

    @Override
    public void publish(LogRecord record) {
        if (!calls.readLock().tryLock()) return;
        try {
            if (isClosed) return;
            String logger = String.valueOf(record.getLoggerName()), text = String.valueOf(formatter.formatMessage(record));
            sink.log(logger, record.getLevel().intValue(), text, record.getThrown());
        } catch (RuntimeException failure) {
            reportError(null, failure, 0);  // a failing log handler must not break the client
        } finally {
            calls.readLock().unlock();
        }
    }

    @Override
    public void flush() {}

    /** Waits briefly for the running calls, because a thread that enters Python while it shuts down aborts the process. */
    @Override
    public void close() {
        isClosed = true;
        try {
            if (calls.writeLock().tryLock(1, TimeUnit.SECONDS)) calls.writeLock().unlock();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
