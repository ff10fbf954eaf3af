import jakarta.jms.JMSException;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.io.RandomAccessFile;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.util.concurrent.locks.LockSupport;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.SessionAwareMessageListener;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.params.SetParams;

/**
 * The peer of bench_spring.py: Spring's listener container, with a transacted session per thread and duplicate detection in Redis.
 *
 * <p>Arguments: the broker's URL, Redis's port, the queue, the handler ("wait", "send" or "nothing"), the concurrency and the tally file.
 * A URL with `jms.` options selects ActiveMQ Classic's client. -DdupsOk=true replaces the transactions with DUPS_OK_ACKNOWLEDGE.
 */
public final class SpringWorker implements SessionAwareMessageListener<TextMessage> {
    private final ThreadLocal<MessageProducer> producers = new ThreadLocal<>();
    private final JedisPooled redis;
    private final String queue;
    private final boolean sends, waits;
    private final MappedByteBuffer tally;

    private SpringWorker(JedisPooled redis, String queue, String handler, MappedByteBuffer tally) {
        this.redis = redis;
        this.queue = queue;
        this.sends = handler.equals("send");
        this.waits = handler.equals("wait");
        this.tally = tally;
    }

    @Override
    public void onMessage(TextMessage message, Session session) throws JMSException {
        String id = message.getStringProperty("uuid"), order = message.getText();
        if (redis.set(id, "processing", SetParams.setParams().nx().ex(30)) == null) return;
        if (sends) {
            if (producers.get() == null) producers.set(session.createProducer(session.createQueue(queue + ".output")));
            producers.get().send(session.createTextMessage(order));
        } else if (waits) {
            LockSupport.parkNanos(5_000_000);
        }
        tally.put(Integer.parseInt(id), (byte) 1);
        redis.set(id, "completed", SetParams.setParams().ex(600));
    }

    public static void main(String[] arguments) throws Exception {
        int concurrency = Integer.parseInt(arguments[4]);
        ConnectionPoolConfig pool = new ConnectionPoolConfig();
        pool.setMaxTotal(concurrency);
        pool.setMaxIdle(concurrency);
        JedisPooled redis = new JedisPooled(pool, "127.0.0.1", Integer.parseInt(arguments[1]));
        FileChannel file = new RandomAccessFile(arguments[5], "rw").getChannel();
        MappedByteBuffer tally = file.map(FileChannel.MapMode.READ_WRITE, 0, file.size());

        String url = arguments[0];
        DefaultMessageListenerContainer container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(
            url.contains("jms.") ? new org.apache.activemq.ActiveMQConnectionFactory(url) : new ActiveMQConnectionFactory(url));
        container.setDestinationName(arguments[2]);
        if (Boolean.getBoolean("dupsOk")) container.setSessionAcknowledgeMode(Session.DUPS_OK_ACKNOWLEDGE);
        else container.setSessionTransacted(true);
        container.setConcurrentConsumers(concurrency);
        container.setMessageListener(new SpringWorker(redis, arguments[2], arguments[3], tally));
        container.afterPropertiesSet();
        container.start();
        Thread.currentThread().join();
    }
}
