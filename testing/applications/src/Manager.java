import jakarta.jms.ConnectionFactory;
import jakarta.jms.XAConnectionFactory;
import jakarta.transaction.TransactionManager;

/** A transaction manager, with the connection pool that applications use it with. */
interface Manager {
    TransactionManager transactions();

    /** Returns a pool whose sessions enlist themselves, and registers the broker for recovery. */
    ConnectionFactory pool(String name, XAConnectionFactory broker);
}
