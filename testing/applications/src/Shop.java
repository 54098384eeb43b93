import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import jakarta.jms.XAConnectionFactory;
import jakarta.transaction.RollbackException;
import jakarta.transaction.TransactionManager;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.SessionAwareMessageListener;
import org.springframework.transaction.jta.JtaTransactionManager;

/**
 * Sends orders of two parts in XA transactions. A Spring listener turns each part into a shipment
 * in another one, and an exclusive consumer records the shipments.
 *
 * <p>Usage: {@code Shop atomikos|narayana HOST:PORT}. It runs one shop for each protocol, and sends
 * until the file {@code stop} exists.
 */
public final class Shop {
    private static final long PAUSE_MS = 100;

    private final String name;
    private final TransactionManager transactions;
    private final ConnectionFactory pool;
    private final PrintStream ledger;

    private Shop(String name, Manager manager, XAConnectionFactory broker) throws IOException {
        this.name = name;
        transactions = manager.transactions();
        pool = manager.pool(name, broker);
        ledger = new PrintStream(name + ".ledger");
    }

    public static void main(String[] arguments) throws Exception {
        String kind = arguments[0];
        String url = "tcp://" + arguments[1];
        Manager manager = kind.equals("atomikos") ? new Atomikos() : new Narayana();

        var openWire = new ActiveMQXAConnectionFactory(url + "?jms.prefetchPolicy.all=1");
        new Shop(kind + "-openwire", manager, openWire).start(url);

        // Without the first option, Core would go past the balancer to the nodes that it learns of.
        var core = new org.apache.activemq.artemis.jms.client.ActiveMQXAConnectionFactory(
            url + "?useTopologyForLoadBalancing=false&consumerWindowSize=0");
        new Shop(kind + "-core", manager, core).start(url);

        Thread.currentThread().join();
    }

    private void start(String url) {
        var shipper = listener(pool, name + ".orders",
            (order, session) -> send(session, name + ".shipments", order.getText()));
        shipper.setTransactionManager(new JtaTransactionManager(transactions));
        launch(shipper);

        // The second exclusive consumer stands by on another connection.
        var plain = new ActiveMQConnectionFactory(url);
        for (int i = 0; i < 2; i++) {
            launch(listener(plain, name + ".shipments?consumer.exclusive=true", this::record));
        }

        new Thread(this::placeOrders).start();
    }

    private static DefaultMessageListenerContainer listener(
            ConnectionFactory factory, String queue, SessionAwareMessageListener<TextMessage> handler) {
        var container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(factory);
        container.setDestinationName(queue);
        container.setMessageListener(handler);
        container.setSessionTransacted(true);
        return container;
    }

    private static void launch(DefaultMessageListenerContainer container) {
        container.afterPropertiesSet();
        container.start();
    }

    private void record(TextMessage shipment, Session session) throws JMSException {
        ledger.println(String.join(" ", "received", shipment.getText(), shipment.getJMSMessageID(),
            String.valueOf(shipment.getJMSRedelivered())));
    }

    private void placeOrders() {
        for (int order = 0; !Files.exists(Path.of("stop")); order++) {
            try {
                Thread.sleep(PAUSE_MS);
                try (Connection first = pool.createConnection(); Connection second = pool.createConnection()) {
                    // Atomikos cannot commit across nodes, so every other order uses one connection.
                    place(order, first, order % 2 == 0 ? first : second);
                }
            } catch (Exception error) {
                System.err.println(name + " order " + order + ": " + error);
            }
        }
        ledger.println("stopped");
    }

    /** Records the outcome of the order's transaction, unless that is unknown. */
    private void place(int order, Connection first, Connection second) throws Exception {
        transactions.begin();
        try {
            sendPart(first, order + " a");
            sendPart(second, order + " b");
        } catch (JMSException | RuntimeException error) {
            ledger.println("rolled-back " + order);
            transactions.rollback();
            throw error;
        }

        try {
            transactions.commit();
            ledger.println("confirmed " + order);
        } catch (RollbackException error) {
            ledger.println("rolled-back " + order);
            throw error;
        }
    }

    private void sendPart(Connection connection, String text) throws JMSException {
        try (Session session = connection.createSession(true, Session.SESSION_TRANSACTED)) {
            send(session, name + ".orders", text);
        }
    }

    private static void send(Session session, String queue, String text) throws JMSException {
        try (var producer = session.createProducer(session.createQueue(queue))) {
            producer.send(session.createTextMessage(text));
        }
    }
}
