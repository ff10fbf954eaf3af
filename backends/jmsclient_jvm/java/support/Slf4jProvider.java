package jmsclient;

import java.util.logging.Level;
import java.util.logging.Logger;
import org.slf4j.ILoggerFactory;
import org.slf4j.IMarkerFactory;
import org.slf4j.Marker;
import org.slf4j.helpers.BasicMarkerFactory;
import org.slf4j.helpers.LegacyAbstractLogger;
import org.slf4j.helpers.MessageFormatter;
import org.slf4j.helpers.NOPMDCAdapter;
import org.slf4j.spi.MDCAdapter;
import org.slf4j.spi.SLF4JServiceProvider;

/**
 * Sends the lines of SLF4J 2 to java.util.logging, because the clients come without a provider and would drop them.
 *
 * <p>A provider on the user's classpath comes first, and so wins. Run `make support-jar` after a change.
 */
public final class Slf4jProvider implements SLF4JServiceProvider {
    private final IMarkerFactory markers = new BasicMarkerFactory();
    private final MDCAdapter context = new NOPMDCAdapter();

    @Override public ILoggerFactory getLoggerFactory() { return Adapter::new; }
    @Override public IMarkerFactory getMarkerFactory() { return markers; }
    @Override public MDCAdapter getMDCAdapter() { return context; }
    @Override public String getRequestedApiVersion() { return "2.0.99"; }
    @Override public void initialize() {}

    private static final class Adapter extends LegacyAbstractLogger {
        private final transient Logger logger;

        Adapter(String name) {
            this.name = name;
            logger = Logger.getLogger(name);
        }

        @Override public boolean isTraceEnabled() { return logger.isLoggable(Level.FINEST); }
        @Override public boolean isDebugEnabled() { return logger.isLoggable(Level.FINE); }
        @Override public boolean isInfoEnabled() { return logger.isLoggable(Level.INFO); }
        @Override public boolean isWarnEnabled() { return logger.isLoggable(Level.WARNING); }
        @Override public boolean isErrorEnabled() { return logger.isLoggable(Level.SEVERE); }
        @Override protected String getFullyQualifiedCallerName() { return null; }

        @Override
        protected void handleNormalizedLoggingCall(
                org.slf4j.event.Level level, Marker marker, String pattern, Object[] arguments, Throwable thrown) {
            logger.log(translate(level), MessageFormatter.basicArrayFormat(pattern, arguments), thrown);
        }

        private static Level translate(org.slf4j.event.Level level) {
            switch (level) {
                case ERROR: return Level.SEVERE;
                case WARN: return Level.WARNING;
                case INFO: return Level.INFO;
                case DEBUG: return Level.FINE;
                default: return Level.FINEST;
            }
        }
    }
}
